//! An interactive session with a process in a container: standard streams, window size, signals, detaching.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use anyhow::Result;
use orch_api::client::Upgraded;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::Created;
use orch_api::stream::{Frame, Kind, read_frame, write_frame};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::terminal::{self, DetachKeys, RawMode};
use orch_notice as notice;
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

/// Options of a session.
pub struct SessionOptions<'a> {
    /// Forward standard input.
    pub stdin: bool,
    /// The process has a terminal: use raw mode and send the window size.
    pub tty: bool,
    /// Forward SIGINT, SIGTERM and others.
    pub signals: bool,
    /// Keys that detach; empty = none.
    pub detach_keys: &'a str,
    /// Streams of the process that are not shown.
    pub hidden: &'a [Kind],
}

/// Result of a session.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    /// The process exited with this code.
    Exited(i32),
    /// The user detached.
    Detached,
}

impl Ended {
    /// The exit code of the command.
    pub fn exit(self) -> Exit {
        match self {
            Self::Exited(code) => Exit::Code(code),
            Self::Detached => Exit::Done,
        }
    }
}

/// Rows and columns of the terminal, if standard output is one.
pub fn window() -> Option<(u16, u16)> {
    let stdout = std::io::stdout();
    if stdout.is_terminal() { terminal::size(stdout.as_fd()) } else { None }
}

/// Runs a session until the process exits or the user detaches.
///
/// # Errors
/// When the connection breaks, or the node cannot run the process.
pub async fn run(connection: Upgraded, options: &SessionOptions<'_>) -> Result<Ended> {
    session(connection, options, |_| Ok(())).await
}

/// As [`run`], and calls `started` when the new container has started. A failure of `started` is only a warning.
///
/// # Errors
/// As [`run`].
pub async fn run_started(
    connection: Upgraded,
    options: &SessionOptions<'_>,
    started: impl FnOnce(&Created) -> Result<()>,
) -> Result<Ended> {
    session(connection, options, started).await
}

async fn session(
    connection: Upgraded,
    options: &SessionOptions<'_>,
    started: impl FnOnce(&Created) -> Result<()>,
) -> Result<Ended> {
    let keys = DetachKeys::parse(if options.tty { options.detach_keys } else { "" })?;
    let (reader, writer) = tokio::io::split(connection);
    let raw = if options.tty && options.stdin { RawMode::enter() } else { None };
    let signals = (signal(SignalKind::window_change())?, forwarded_signals(options.signals && raw.is_none())?);
    let has_started = Notify::new();
    // Each direction has its own loop: input must not interrupt the read of a frame, and a full connection must not stop the output.
    tokio::select! {
        ended = show_output(reader, options.hidden, started, &has_started) => ended,
        () = send_input(writer, options, keys, signals, &has_started) => Ok(Ended::Detached),
    }
}

async fn show_output(
    mut reader: ReadHalf<Upgraded>,
    hidden: &[Kind],
    started: impl FnOnce(&Created) -> Result<()>,
    has_started: &Notify,
) -> Result<Ended> {
    let mut started = Some(started);
    while let Some(frame) = read_frame(&mut reader).await? {
        match frame.kind {
            kind if hidden.contains(&kind) => {}
            Kind::Stdout => printer::bytes(&frame.payload),
            Kind::Stderr => printer::error_bytes(&frame.payload),
            Kind::Notice => printer::message(&String::from_utf8_lossy(&frame.payload)),
            Kind::Exit => return Ok(Ended::Exited(frame.number().unwrap_or(1))),
            Kind::Error => return Err(refused(&frame)),
            Kind::Started => {
                if let (Some(started), Ok(made)) = (started.take(), serde_json::from_slice(&frame.payload))
                    && let Err(error) = started(&made)
                {
                    printer::say(notice::start_not_recorded(&error));
                }
                has_started.notify_one();
            }
            _ => {}
        }
    }
    Err(Failure::new(Exit::Failed, "the agent closed the connection").into())
}

/// Sends input, window sizes and signals until the user detaches.
async fn send_input(
    mut writer: WriteHalf<Upgraded>,
    options: &SessionOptions<'_>,
    mut keys: DetachKeys,
    (mut window_change, mut passed): (Signal, Vec<(i32, Signal)>),
    has_started: &Notify,
) {
    let mut stdin = tokio::io::stdin();
    let mut buffer = vec![0u8; 32 * 1024];
    let mut input_open = options.stdin;
    loop {
        tokio::select! {
            count = stdin.read(&mut buffer), if input_open => {
                let count = count.unwrap_or(0);
                if count == 0 {
                    input_open = false;
                    // Ignore errors: after the node has ended the session, its last output must still be read.
                    let _ = write_frame(&mut writer, &Frame::new(Kind::StdinEof, Vec::new())).await;
                    continue;
                }
                let (pass, detach) = keys.filter(&buffer[..count]);
                if detach {
                    return;
                }
                if !pass.is_empty() && write_frame(&mut writer, &Frame::new(Kind::Stdin, pass)).await.is_err() {
                    input_open = false;
                }
            }
            () = has_started.notified() => resize(&mut writer, options.tty).await,
            _ = window_change.recv() => resize(&mut writer, options.tty).await,
            number = next_signal(&mut passed) => {
                let _ = write_frame(&mut writer, &Frame::signal(number)).await;
            }
        }
    }
}

async fn resize(writer: &mut WriteHalf<Upgraded>, tty: bool) {
    if tty && let Some((rows, columns)) = window() {
        let _ = write_frame(writer, &Frame::resize(rows, columns)).await;
    }
}

fn refused(frame: &Frame) -> anyhow::Error {
    let detail = serde_json::from_slice::<ErrorDetail>(&frame.payload)
        .unwrap_or_else(|_| ErrorDetail::new(ErrorCode::Failed, String::from_utf8_lossy(&frame.payload)));
    orch_api::client::ClientError::Refused(detail).into()
}

fn forwarded_signals(pass: bool) -> Result<Vec<(i32, Signal)>> {
    if !pass {
        return Ok(Vec::new());
    }
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
        SignalKind::quit(),
        SignalKind::user_defined1(),
        SignalKind::user_defined2(),
    ];
    kinds.into_iter().map(|kind| Ok((kind.as_raw_value(), signal(kind)?))).collect()
}

/// The next signal to forward; pending if there are none.
async fn next_signal(signals: &mut [(i32, Signal)]) -> i32 {
    std::future::poll_fn(|context| {
        for (number, signal) in signals.iter_mut() {
            if signal.poll_recv(context).is_ready() {
                return std::task::Poll::Ready(*number);
            }
        }
        std::task::Poll::Pending
    })
    .await
}
