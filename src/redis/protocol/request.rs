//! Reads requests: arrays of strings. No library is used here, because those that exist also read nested arrays, which need
//! an unlimited stack, and start over with each packet.

use bytes::{Buf, Bytes, BytesMut};

use sidelock_config::limits::{REDIS_ARGUMENTS_MAX, REDIS_REQUEST_BYTES_MAX};

/// A command and its arguments. Never empty.
pub type Request = Vec<Bytes>;

/// The digits of a length, and the end of the line.
const LENGTH_BYTES_MAX: usize = 16;

/// The part of a request that has arrived.
#[derive(Debug, Default)]
pub struct RequestReader {
    arguments: Vec<Bytes>,
    /// How many arguments are missing.
    missing: usize,
    /// The length of the next argument, if it is known.
    next_length: Option<usize>,
    /// Bytes of the arguments so far.
    size: usize,
}

/// Why a connection ends.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The client speaks another protocol. A browser that was tricked into sending a request here must get no answer.
    #[error("not a Redis request")]
    OtherProtocol,
    #[error(
        "a request has at most {REDIS_ARGUMENTS_MAX} arguments and {REDIS_REQUEST_BYTES_MAX} bytes"
    )]
    TooLarge,
}

/// The memory of a request, or of the part that has arrived.
pub fn request_bytes(arguments: &[Bytes]) -> usize {
    let sizes = arguments.iter().map(|it| it.len() + 2 * size_of::<Bytes>());
    sizes.sum()
}

impl RequestReader {
    pub fn memory_bytes(&self) -> usize {
        request_bytes(&self.arguments)
    }

    /// The next request, if all of it has arrived. Removes from the buffer what was read.
    pub fn read(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, RequestError> {
        loop {
            if self.missing == 0 {
                let Some(count) = read_length(buffer, b'*')? else {
                    return Ok(None);
                };
                if count > REDIS_ARGUMENTS_MAX {
                    return Err(RequestError::TooLarge);
                }
                // Redis ignores empty requests.
                self.missing = count;
                self.size = 0;
                continue;
            }
            let length = match self.next_length {
                Some(length) => length,
                None => {
                    let Some(length) = read_length(buffer, b'$')? else {
                        return Ok(None);
                    };
                    self.size += length;
                    if self.size > REDIS_REQUEST_BYTES_MAX {
                        return Err(RequestError::TooLarge);
                    }
                    *self.next_length.insert(length)
                }
            };
            if buffer.len() < length + 2 {
                return Ok(None);
            }
            self.arguments.push(buffer.split_to(length).freeze());
            if !buffer.starts_with(b"\r\n") {
                return Err(RequestError::OtherProtocol);
            }
            buffer.advance(2);
            self.next_length = None;
            self.missing -= 1;
            if self.missing == 0 {
                return Ok(Some(std::mem::take(&mut self.arguments)));
            }
        }
    }
}

/// Reads a line with a type and a length.
fn read_length(buffer: &mut BytesMut, kind: u8) -> Result<Option<usize>, RequestError> {
    match buffer.first() {
        None => return Ok(None),
        Some(first) if *first == kind => {}
        Some(_) => return Err(RequestError::OtherProtocol),
    }
    let line = &buffer[..buffer.len().min(LENGTH_BYTES_MAX)];
    let Some(end) = line.iter().position(|byte| *byte == b'\r') else {
        return match line.len() {
            LENGTH_BYTES_MAX => Err(RequestError::OtherProtocol),
            _ => Ok(None),
        };
    };
    if buffer.len() < end + 2 {
        return Ok(None);
    }
    let digits = std::str::from_utf8(&buffer[1..end]).ok();
    let length = digits.and_then(|digits| digits.parse().ok());
    let length = length.filter(|_| buffer[end + 1] == b'\n');
    buffer.advance(end + 2);
    length.map(Some).ok_or(RequestError::OtherProtocol)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads all requests, with the input in packets of this size.
    fn read_all(input: &[u8], packet: usize) -> Result<Vec<Request>, RequestError> {
        let (mut reader, mut buffer) = (RequestReader::default(), BytesMut::new());
        let mut requests = Vec::new();
        for part in input.chunks(packet) {
            buffer.extend_from_slice(part);
            while let Some(request) = reader.read(&mut buffer)? {
                requests.push(request);
            }
        }
        Ok(requests)
    }

    #[test]
    fn requests_arrive_in_any_number_of_packets() {
        let input = b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n*0\r\n*1\r\n$4\r\nPING\r\n";
        for packet in [1, 2, 7, 1_000] {
            let requests = read_all(input, packet).expect("valid");
            assert_eq!(requests, [vec!["GET", "a\r\nb"], vec!["PING"]], "{packet}");
        }
    }

    #[test]
    fn other_protocols_and_large_requests_are_errors() {
        let too_large = Err(RequestError::TooLarge);
        assert_eq!(read_all(b"*1000000000\r\n", 64), too_large);
        assert_eq!(read_all(b"*1\r\n$1000000000\r\n", 64), too_large);
        for input in [
            &b"POST / HTTP/1.1\r\n"[..],
            b"PING\r\n",
            b"*1\r\n*1\r\n",
            b"*-1\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n$1\r\nabc",
            b"*00000000000000000001\r\n",
        ] {
            let error = read_all(input, 64);
            assert_eq!(error, Err(RequestError::OtherProtocol), "{input:?}");
        }
    }
}
