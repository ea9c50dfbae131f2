//! Keeps other users out of files with secrets, such as session keys and the ids of durable claims.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The permissions of the group and of everybody else.
const NOT_OWNER: u32 = 0o077;

/// Makes all files private that this process creates from now on, also those of libraries.
pub fn restrict_umask() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// The permissions of a private directory.
pub fn dir_permissions() -> Permissions {
    Permissions::from_mode(0o700)
}

/// Creates a private directory. An existing one is made private, because copying it may have changed its mode.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(dir_permissions().mode())
        .create(dir)?;
    // The directory may belong to another user, or be on a file system without modes.
    if let Err(error) = restrict(&File::open(dir)?) {
        tracing::warn!(dir = %dir.display(), %error, "cannot keep other users out of the directory");
    }
    Ok(())
}

/// Replaces a file in one step with a private one. Does not sync it.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&new)?.write_all(content)?;
    std::fs::rename(new, path)
}

/// Takes all permissions from everybody but the owner.
pub fn restrict(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode();
    match mode & NOT_OWNER {
        0 => Ok(()),
        _ => file.set_permissions(Permissions::from_mode(mode & !NOT_OWNER)),
    }
}

pub fn is_world_readable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| it.permissions().mode() & 0o004 != 0)
}
