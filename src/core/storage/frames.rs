//! Frames, of which snapshots and backups consist: the length of a message (u32, little-endian), the message, and the CRC-32C
//! of both.

use std::io::{self, Read, Write};
use std::path::Path;

use prost::Message;

use super::error::StorageError;

/// The first bytes of a file. They name its kind and its format.
pub(crate) type Magic = [u8; 8];

/// No message is nearly as large. A greater length is damage, and nothing is allocated for it.
const FRAME_BYTES_MAX: usize = 16 << 20;

pub(crate) struct FrameWriter<W>(W);

impl<W: Write> FrameWriter<W> {
    /// Starts a file.
    pub fn new(mut writer: W, magic: &Magic) -> io::Result<Self> {
        writer.write_all(magic)?;
        Ok(Self(writer))
    }

    pub fn write(&mut self, message: &impl Message) -> io::Result<()> {
        let message = message.encode_to_vec();
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        let length = length.to_le_bytes();
        self.0.write_all(&length)?;
        self.0.write_all(&message)?;
        self.0.write_all(&checksum(length, &message).to_le_bytes())
    }

    /// Copies another file, which becomes a part of this one.
    pub fn embed(&mut self, file: &mut impl Read) -> io::Result<u64> {
        io::copy(file, &mut self.0)
    }

    pub fn into_inner(self) -> W {
        self.0
    }
}

pub(crate) struct FrameReader<R> {
    reader: R,
    /// Names the file in errors.
    path: String,
}

impl<R: Read> FrameReader<R> {
    /// The reader should have a buffer.
    pub fn new(reader: R, path: impl ToString) -> Self {
        let path = path.to_string();
        Self { reader, path }
    }

    pub fn read_magic(&mut self) -> Result<Magic, StorageError> {
        let mut magic = Magic::default();
        self.read_exact(&mut magic)?;
        Ok(magic)
    }

    pub fn read<M: Message + Default>(&mut self) -> Result<M, StorageError> {
        let mut length = [0; 4];
        self.read_exact(&mut length)?;
        let bytes = u32::from_le_bytes(length) as usize;
        if bytes > FRAME_BYTES_MAX {
            return Err(self.damage_error("it has a frame with an impossible length"));
        }
        let mut message = vec![0; bytes];
        self.read_exact(&mut message)?;
        let mut stored = [0; 4];
        self.read_exact(&mut stored)?;
        if u32::from_le_bytes(stored) != checksum(length, &message) {
            return Err(self.damage_error("it has a frame with a wrong checksum"));
        }
        M::decode(&*message).map_err(|error| self.damage_error(error))
    }

    pub fn expect_end(&mut self) -> Result<(), StorageError> {
        match self.reader.read(&mut [0]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(self.damage_error("it goes on after its last frame")),
            Err(error) => Err(self.io_error(error)),
        }
    }

    pub fn damage_error(&self, detail: impl ToString) -> StorageError {
        StorageError::damaged(&*self.path, detail)
    }

    pub fn format_error(&self, detail: impl ToString) -> StorageError {
        StorageError::unknown_format(&*self.path, detail)
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), StorageError> {
        let filled = self.reader.read_exact(buffer);
        filled.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damage_error("it ends too early"),
            _ => self.io_error(error),
        })
    }

    fn io_error(&self, error: io::Error) -> StorageError {
        StorageError::io(Path::new(&self.path), error)
    }
}

fn checksum(length: [u8; 4], message: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&length), message)
}
