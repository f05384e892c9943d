//! A proxy on loopback that passes one request for each connection, and injects faults.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// What happens to a request.
#[derive(Clone)]
pub(crate) enum Fault {
    None,
    /// An error document with this status, further headers, and code.
    Answer(u16, String, &'static str),
    /// The connection closes before the request's body is read.
    CutRequest,
    /// The server does the work, and the client gets half of the answer.
    CutAnswer,
    /// No answer until the client gives up.
    Silence,
    /// The answer comes in five pieces, each after this delay.
    Slow(Duration),
    /// The server does not see `If-None-Match`.
    Unconditional,
}

/// Gets the head of each request.
type Plan = Box<dyn FnMut(&str) -> Fault + Send>;

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    plan: Arc<Mutex<Plan>>,
}

impl Proxy {
    pub(crate) fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Self { address: listener.local_addr()?, plan: Arc::new(Mutex::new(Box::new(|_| Fault::None))) };
        let plan = Arc::clone(&proxy.plan);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let plan = Arc::clone(&plan);
                std::thread::spawn(move || serve(&client, server, &plan));
            }
        });
        Ok(proxy)
    }

    pub(crate) fn plan(&self, plan: impl FnMut(&str) -> Fault + Send + 'static) {
        *self.plan.lock().expect("no plan panics") = Box::new(plan);
    }
}

fn serve(mut client: &TcpStream, server: SocketAddr, plan: &Mutex<Plan>) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let fault = plan.lock().expect("no plan panics")(&head);
    if matches!(fault, Fault::CutRequest) {
        return Ok(());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    match &fault {
        Fault::Silence => return io::copy(&mut reader, &mut io::sink()).map(drop),
        Fault::Answer(status, headers, code) => {
            let text = format!("<Error><Code>{code}</Code></Error>");
            let length = text.len();
            return write!(
                client,
                "HTTP/1.1 {status} X\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{text}"
            );
        }
        Fault::Unconditional => head = head.replace("if-none-match: *\r\n", ""),
        _ => {}
    }
    let mut upstream = TcpStream::connect(server)?;
    upstream.write_all(head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes())?;
    upstream.write_all(&body)?;
    let mut answer = Vec::new();
    upstream.read_to_end(&mut answer)?;
    if head.contains("list-type=2") {
        answer = short_page(&String::from_utf8_lossy(&answer), &head).map_or(answer, String::into_bytes);
    }
    match fault {
        Fault::CutAnswer => client.write_all(&answer[..answer.len() / 2]),
        Fault::Slow(delay) => answer.chunks(answer.len().div_ceil(5)).try_for_each(|piece| {
            std::thread::sleep(delay);
            client.write_all(piece)
        }),
        _ => client.write_all(&answer),
    }
}

/// Cuts a list after two keys. The token is that of rclone: the last key, in base64.
fn short_page(answer: &str, head: &str) -> Option<String> {
    use base64::Engine;
    let mut text = answer.split_once("\r\n\r\n")?.1.to_owned();
    if answer.contains("Transfer-Encoding: chunked") {
        text = text.split("\r\n").skip(1).step_by(2).collect();
    }
    let end = text.match_indices("<Contents>").nth(2).filter(|_| head.starts_with("GET"))?.0;
    let start = text.find("<Contents>")?;
    let last = text[..end].rsplit_once("<Key>")?.1.split_once("</Key>")?.0;
    let token = base64::engine::general_purpose::URL_SAFE.encode(last);
    let more = format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>");
    let page = format!("<ListBucketResult>{}{more}</ListBucketResult>", &text[start..end]);
    Some(format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{page}", page.len()))
}
