//! The Unix socket of a sidecar: permissions, owner, and the replacement of a socket file that no process serves.

use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use tokio::net::{UnixListener, UnixStream};

use crate::cli::exit::{FAILED, Failure};

/// The permissions and the owner of the socket.
#[derive(Debug, clap::Args)]
pub struct SocketPermissions {
    /// Permissions of the Unix socket, octal, such as 0660. Every process that can write to it can use the API
    #[arg(long, value_name = "MODE", env = "SIDELOCK_SOCKET_MODE",
          value_parser = parse_mode)]
    socket_mode: Option<u32>,
    /// Owner of the Unix socket, as numbers
    #[arg(long, value_name = "UID[:GID]", env = "SIDELOCK_SOCKET_OWNER",
          value_parser = parse_owner)]
    socket_owner: Option<FileOwner>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileOwner {
    uid: u32,
    gid: Option<u32>,
}

/// Binds the socket. Replaces a socket file that no process serves any more.
pub async fn bind(path: &Path) -> Result<UnixListener, Failure> {
    let bound = match UnixListener::bind(path) {
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_stale(path).await => {
            std::fs::remove_file(path).and_then(|()| UnixListener::bind(path))
        }
        bound => bound,
    };
    bound.map_err(|error| bind_failure(path, &error))
}

/// Like [`bind`], but no process can connect before the socket has these permissions.
pub async fn bind_restricted(
    path: &Path,
    permissions: &SocketPermissions,
) -> Result<UnixListener, Failure> {
    if permissions.socket_mode.is_none() && permissions.socket_owner.is_none() {
        return bind(path).await;
    }
    if path.exists() && !is_stale(path).await {
        return Err(bind_failure(path, &ErrorKind::AddrInUse.into()));
    }
    // Clients do not know this name. The socket gets its own name once its permissions are set.
    let mut new_path = path.as_os_str().to_owned();
    new_path.push(".new");
    let new_path = Path::new(&new_path);
    let listener = bind(new_path).await?;
    permissions
        .apply(new_path)
        .and_then(|()| std::fs::rename(new_path, path))
        .map_err(|error| bind_failure(path, &error))?;
    Ok(listener)
}

impl SocketPermissions {
    fn apply(&self, path: &Path) -> io::Result<()> {
        if let Some(owner) = self.socket_owner {
            std::os::unix::fs::chown(path, Some(owner.uid), owner.gid)?;
        }
        if let Some(mode) = self.socket_mode {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

fn bind_failure(path: &Path, error: &io::Error) -> Failure {
    let text = format_args!("cannot listen on {}: {error}", path.display());
    Failure::new(FAILED, text)
}

/// Whether the path is a socket that refuses connections.
async fn is_stale(path: &Path) -> bool {
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket());
    let connected = UnixStream::connect(path).await;
    is_socket && connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

fn parse_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8) {
        Ok(mode) if mode <= 0o777 => Ok(mode),
        _ => Err("expected octal permissions, such as 0660".to_owned()),
    }
}

fn parse_owner(text: &str) -> Result<FileOwner, String> {
    let (user, group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };
    let number = |text: &str| {
        let number = text.parse::<u32>();
        number.map_err(|_| "expected UID or UID:GID, as numbers".to_owned())
    };
    Ok(FileOwner {
        uid: number(user)?,
        gid: group.map(number).transpose()?,
    })
}
