//! Reads a TCP connection together with the time at which its data arrived. Only Linux reports that time.

use mio::net::TcpStream;
use std::io;

/// Asks the kernel for the times. Without them, a connection's wait for its turn is not measured.
pub(crate) fn ask_for_times(stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    let _ = super::udp::ask_for_stamps(stream);
    #[cfg(not(target_os = "linux"))]
    let _ = stream;
}

/// Reads once. Returns the number of bytes, and when the last of them arrived, in nanoseconds of the wall clock.
pub(crate) fn read(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<(usize, Option<u64>)> {
    #[cfg(target_os = "linux")]
    return super::udp::read_stamped(stream, buffer);
    #[cfg(not(target_os = "linux"))]
    Ok((io::Read::read(&mut &*stream, buffer)?, None))
}
