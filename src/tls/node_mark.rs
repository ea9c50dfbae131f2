//! How a node marks its connections to other nodes, so that their listeners recognise it by its first bytes.
//!
//! Both marks are valid TLS or HTTP/2. So earlier releases ignore them, and proxies ignore or remove them. A mark gives no
//! rights.

use super::connection::HTTP2_PREFACE;

/// With TLS, a node offers this ALPN name after `h2`. No server selects it.
pub(super) const NODE_PROTOCOL: &[u8] = b"sidelock-node";
/// Without TLS, the mark is this initial window of HTTP/2 streams: 4 MiB, and an odd number that no other client has.
pub const NODE_WINDOW_BYTES: u32 = (4 << 20) + 5_627;

// RFC 9113, sections 4.1 and 6.5.
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME: u8 = 4;
const SETTING_BYTES: usize = 6;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
/// A node sends four settings.
const SETTINGS_MAX: usize = 16;

/// [`has_plaintext_mark`] never needs more bytes.
pub(super) const FIRST_BYTES_MAX: usize =
    HTTP2_PREFACE.len() + FRAME_HEADER_BYTES + SETTINGS_MAX * SETTING_BYTES;

/// Whether a connection that starts with these bytes has the mark. `None` if that depends on further bytes.
pub(super) fn has_plaintext_mark(bytes: &[u8]) -> Option<bool> {
    let Some(frame) = bytes.strip_prefix(HTTP2_PREFACE) else {
        return (!HTTP2_PREFACE.starts_with(bytes)).then_some(false);
    };
    let (header, payload) = frame.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let length = usize::from(u16::from_be_bytes([header[1], header[2]]));
    if header[3] != SETTINGS_FRAME || header[0] != 0 || length > SETTINGS_MAX * SETTING_BYTES {
        return Some(false);
    }
    let (settings, _) = payload.get(..length)?.as_chunks::<SETTING_BYTES>();
    Some(settings.iter().any(|setting| {
        setting[..2] == INITIAL_WINDOW_SIZE && setting[2..] == NODE_WINDOW_BYTES.to_be_bytes()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_bytes(window: u32) -> Vec<u8> {
        let (header, no_push) = ([0, 0, 12, 4, 0, 0, 0, 0, 0], [0, 2, 0, 0, 0, 0]);
        let window = window.to_be_bytes();
        [HTTP2_PREFACE, &header, &no_push, &[0, 4], &window].concat()
    }

    #[test]
    fn only_the_window_of_a_node_is_the_mark() {
        let of_node = first_bytes(NODE_WINDOW_BYTES);
        assert_eq!(has_plaintext_mark(&of_node), Some(true));
        assert_eq!(has_plaintext_mark(&first_bytes(4 << 20)), Some(false));
        for length in 0..of_node.len() {
            assert_eq!(has_plaintext_mark(&of_node[..length]), None, "{length}");
        }
    }

    #[test]
    fn other_protocols_and_long_frames_are_not_waited_for() {
        assert_eq!(has_plaintext_mark(b"GET"), Some(false));
        let long = [HTTP2_PREFACE, &[0, 1, 2, 4, 0, 0, 0, 0, 0]].concat();
        assert_eq!(has_plaintext_mark(&long), Some(false));
    }
}
