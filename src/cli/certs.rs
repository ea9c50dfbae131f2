//! `sidelock certs`: creates an authority and certificates for a test setup.

use std::collections::HashSet;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::exit::{CommandResult, FAILED, Failure, OK};
use super::print;
use crate::tls::certificate_authority::{CertificateAuthority, IssuedCertificate, Subject};

/// Create an authority and certificates for a test setup
///
/// Writes ca.pem and ca-key.pem; core.pem and core-key.pem, which all nodes share; and NAME.pem and NAME-key.pem for each
/// sidecar and operator. Existing files are never overwritten. In production, use certificates from your platform: SPIRE,
/// cert-manager or your own authority.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Directory for the files, created if it does not exist
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Host names and IP addresses at which the nodes are reached
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        default_value = "localhost,127.0.0.1,::1"
    )]
    host: Vec<String>,
    /// Identities of sidecars and operators. The files are named after the last part of the identity:
    /// spiffe://example.org/ns/shop/sa/till gets till.pem and till-key.pem
    #[arg(
        long,
        value_name = "IDENTITY,...",
        value_delimiter = ',',
        default_value = "sidecar"
    )]
    sidecar: Vec<String>,
    /// Days until the certificates expire, 1 to 3650
    #[arg(long, value_name = "DAYS", default_value_t = 30,
          value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: u16,
    /// Succeed without changes if all files exist, so that a start-up script can run this command each time
    #[arg(long)]
    if_absent: bool,
}

pub fn run(args: Args) -> CommandResult {
    let failed = |error: &dyn std::fmt::Display| Failure::new(FAILED, error);
    let core = Subject {
        common_name: "sidelock-core".to_owned(),
        hosts: args.host,
        uris: Vec::new(),
    };
    let mut subjects = vec![("core".to_owned(), core)];
    subjects.extend(
        args.sidecar
            .iter()
            .map(|identity| subject_of_identity(identity)),
    );
    check_file_names(&subjects)?;
    let all_exist = subjects
        .iter()
        .all(|(file, _)| files_exist(&args.out, file));
    if args.if_absent && all_exist && files_exist(&args.out, "ca") {
        return Ok(OK);
    }
    // Set the mode whatever the umask is: a process that can write to this directory can replace the keys.
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(&args.out);
    created.map_err(|error| failed(&format_args!("{}: {error}", args.out.display())))?;
    let authority =
        CertificateAuthority::new("Sidelock test authority", args.days).map_err(|e| failed(&e))?;
    write_new_file(&args.out, "ca.pem", &authority.pem, 0o644)?;
    write_new_file(&args.out, "ca-key.pem", &authority.key_pem(), 0o600)?;
    for (file, subject) in subjects {
        let IssuedCertificate { pem, key_pem, .. } =
            authority.issue(&subject).map_err(|error| failed(&error))?;
        let [certificate, key] = certificate_file_names(&file);
        write_new_file(&args.out, &certificate, &pem, 0o644)?;
        write_new_file(&args.out, &key, &key_pem, 0o600)?;
    }
    print::line(&format!(
        "created an authority and certificates in {}",
        args.out.display()
    ))
}

/// Refuses two certificates with the same file name, before anything is written.
fn check_file_names(subjects: &[(String, Subject)]) -> Result<(), Failure> {
    let mut taken = HashSet::from(certificate_file_names("ca"));
    for (file, _) in subjects {
        if file.is_empty() {
            let text = "--sidecar: an identity must not end in a slash, because its last part names the files";
            return Err(Failure::usage(text));
        }
        for name in certificate_file_names(file) {
            if taken.contains(&name) {
                return Err(Failure::usage(format_args!(
                    "--sidecar: two certificates would be written to {name}: the last parts of the identities must \
                     differ from each other and from \"core\" and \"ca\""
                )));
            }
            taken.insert(name);
        }
    }
    Ok(())
}

/// The file names of a certificate and its key.
fn certificate_file_names(file: &str) -> [String; 2] {
    [format!("{file}.pem"), format!("{file}-key.pem")]
}

fn files_exist(dir: &Path, file: &str) -> bool {
    certificate_file_names(file)
        .iter()
        .all(|name| dir.join(name).exists())
}

/// The base name of the files, and the subject of the certificate.
fn subject_of_identity(identity: &str) -> (String, Subject) {
    let file = identity.rsplit('/').next().unwrap_or(identity).to_owned();
    let uris = match identity.contains("://") {
        true => vec![identity.to_owned()],
        false => Vec::new(),
    };
    let subject = Subject {
        common_name: file.clone(),
        hosts: Vec::new(),
        uris,
    };
    (file, subject)
}

fn write_new_file(dir: &Path, name: &str, text: &str, mode: u32) -> Result<(), Failure> {
    let path = dir.join(name);
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&path)
        .and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::new(FAILED, format_args!("{}: {error}", path.display())))
}
