//! What an observer at the switch sees of the traffic between hosts.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::mpsc::{TryRecvError, channel};

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt};
use nix::sys::time::TimeVal;

use crate::segment::Segment;

/// Numbers of IPv4 packets.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// To the port of WireGuard.
    pub encrypted: usize,
    /// To the port of the tunnels.
    pub clear: usize,
    /// With the marker in them.
    pub readable: usize,
    /// From or to another address than those of the segment.
    pub foreign: usize,
}

impl Seen {
    fn count(&mut self, frame: &[u8], marker: &[u8]) {
        if frame.len() < 38 || frame[12..14] != [8, 0] {
            return;
        }
        let port = (frame[23] == 17).then(|| u16::from_be_bytes([frame[36], frame[37]]));
        self.encrypted += usize::from(port == Some(14_790));
        self.clear += usize::from(port == Some(14_789));
        self.readable += usize::from(frame.windows(marker.len()).any(|bytes| bytes == marker));
        // The switch announces its multicast groups by IGMP.
        self.foreign += usize::from(frame[23] != 2 && [26, 30].iter().any(|at| frame[*at..at + 3] != [192, 0, 2]));
    }
}

impl Segment {
    /// Counts the packets on all cables while `act` runs.
    ///
    /// # Panics
    /// When the switch cannot be entered, or `act` panics.
    pub fn capture(&self, marker: &str, act: impl FnOnce()) -> Seen {
        let namespace = File::open(self.namespace()).expect("the switch runs");
        std::thread::scope(|scope| {
            let ((listening, begun), (acting, ended)) = (channel(), channel::<()>());
            let observer = scope.spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("the switch can be entered");
                let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
                let socket = socket.expect("root may open packet sockets");
                setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 20_000)).expect("a socket has a timeout");
                setsockopt(&socket, sockopt::RcvBufForce, &(64 << 20)).expect("root may choose the buffer");
                listening.send(()).expect("the test waits");
                let (mut seen, mut frame) = (Seen::default(), [0; 400]);
                loop {
                    let is_over = ended.try_recv() == Err(TryRecvError::Disconnected);
                    match recv(
                        socket.as_raw_fd(),
                        &mut frame,
                        if is_over { MsgFlags::MSG_DONTWAIT } else { MsgFlags::empty() },
                    ) {
                        Ok(length) => seen.count(&frame[..length], marker.as_bytes()),
                        Err(_) if is_over => return seen,
                        Err(_) => {}
                    }
                }
            });
            begun.recv().expect("the observer listens");
            act();
            drop(acting);
            observer.join().expect("the observer does not panic")
        })
    }
}
