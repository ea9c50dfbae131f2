//! The header `Accept`: which media types a client wants.

use axum::http::{HeaderMap, header};

/// The media type of server-sent events.
pub const EVENT_STREAM: &str = "text/event-stream";
const JSON: &str = "application/json";

/// How much the client prefers a media type: from 0, not at all, to 1000.
pub fn accept_quality(headers: &HeaderMap, media_type: &str) -> u16 {
    let mut has_header = false;
    let (mut best_rank, mut best_quality) = (0, 0);
    for value in headers.get_all(header::ACCEPT) {
        has_header = true;
        for range in value.to_str().unwrap_or("").split(',') {
            let mut parts = range.split(';').map(str::trim);
            let rank = specificity(parts.next().unwrap_or(""), media_type);
            let quality = parts
                .find_map(|part| part.strip_prefix("q="))
                .map_or(1000, parse_quality);
            // The most specific range decides, even if its quality is lower.
            if rank > best_rank || (rank == best_rank && rank > 0 && quality > best_quality) {
                (best_rank, best_quality) = (rank, quality);
            }
        }
    }
    if has_header { best_quality } else { 1000 }
}

/// How precisely a range matches the media type; 0 if it does not.
fn specificity(range: &str, media_type: &str) -> u8 {
    if range.eq_ignore_ascii_case(media_type) {
        return 3;
    }
    let main_type = media_type.split('/').next().unwrap_or("");
    match range.split_once('/') {
        Some(("*", "*")) => 1,
        Some((range, "*")) if range.eq_ignore_ascii_case(main_type) => 2,
        _ => 0,
    }
}

fn parse_quality(text: &str) -> u16 {
    match text.parse::<f32>() {
        // The grammar allows three decimals.
        Ok(quality) if (0.0..=1.0).contains(&quality) => (quality * 1000.0).round() as u16,
        _ => 1000,
    }
}

/// Whether the client wants server-sent events rather than JSON.
pub fn prefers_event_stream(headers: &HeaderMap) -> bool {
    accepts_by_name(headers, EVENT_STREAM)
        && (!accepts_by_name(headers, JSON)
            || accept_quality(headers, EVENT_STREAM) > accept_quality(headers, JSON))
}

/// Whether the client names the media type itself, not only by a wildcard.
pub fn accepts_by_name(headers: &HeaderMap, media_type: &str) -> bool {
    headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|range| range.split(';').next())
        .any(|range| range.trim().eq_ignore_ascii_case(media_type))
}
