//! The checksum of ids, names and values. The table stores it, so it must never change.

use crc::{CRC_32_ISO_HDLC, Crc, Table as CrcTable};

static CHECKSUM: Crc<u32, CrcTable<16>> = Crc::<u32, CrcTable<16>>::new(&CRC_32_ISO_HDLC);

pub(crate) fn checksum(text: &str) -> u32 {
    CHECKSUM.checksum(text.as_bytes())
}
