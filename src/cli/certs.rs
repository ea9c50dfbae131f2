//! `sidelock certs`: creates an authority and certificates for a test setup.

use std::collections::HashSet;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::exit::{CommandResult, FAILED, Failure, OK};
use super::print;
use crate::config::text_file;
use crate::tls::certificate_authority::{CertificateAuthority, Subject, days_left, lifetime_of};

const DEFAULT_HOSTS: &str = "localhost,127.0.0.1,::1";
/// Also the lifetime of a new authority, which must outlast renewals of its certificates.
const DAYS_MAX: u16 = 3650;

/// Create an authority and certificates for a test setup
///
/// Writes ca.pem and ca-key.pem; core.pem and core-key.pem, which all nodes share; and NAME.pem and NAME-key.pem for each
/// sidecar and operator. If the directory has an authority already, that authority issues the missing certificates. Existing
/// files are never overwritten: to renew a certificate, delete it and its key. In production, use certificates from your
/// platform: SPIRE, cert-manager or your own authority.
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
        default_value = DEFAULT_HOSTS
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
    /// Days until the certificates expire, 1 to 3650. A new authority lasts for 3650 days
    #[arg(long, value_name = "DAYS", default_value_t = 30,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(DAYS_MAX)))]
    days: u16,
    /// Succeed without changes if all files exist, so that a start-up script can run this command each time
    #[arg(long)]
    if_absent: bool,
}

pub fn run(args: Args) -> CommandResult {
    let has_default_hosts = args.host.join(",") == DEFAULT_HOSTS;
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
    let (dir, shown_dir) = (&args.out, args.out.display());
    let has_authority = files_exist(dir, "ca")?;
    let (mut existing, mut missing) = (Vec::new(), Vec::new());
    for (file, subject) in subjects {
        match files_exist(dir, &file)? {
            true if has_authority => existing.push((file, subject)),
            true => {
                return Err(Failure::failed(format_args!(
                    "{shown_dir} has {file}.pem, but not ca.pem and ca-key.pem: put them back, or use another directory"
                )));
            }
            false => missing.push((file, subject)),
        }
    }
    if args.if_absent && missing.is_empty() {
        return Ok(OK);
    }
    for (file, subject) in existing {
        if (file != "core" || !has_default_hosts)
            && let Some(name) = subject.name_missing_in(&read_file(dir, &format!("{file}.pem"))?)
        {
            return Err(Failure::failed(format_args!(
                "{shown_dir}/{file}.pem exists, and is not valid for {name:?}: to issue a new one, move it and {file}-key.pem away"
            )));
        }
    }
    if missing.is_empty() {
        return Err(Failure::failed(format_args!(
            "all certificates exist in {shown_dir}: to renew one, delete it and its key first"
        )));
    }
    if !has_authority {
        issue(dir, &create_authority(dir)?, &missing, args.days)?;
        return print::line(&format!(
            "created an authority and certificates in {shown_dir}"
        ));
    }
    issue(dir, &load_authority(dir, args.days)?, &missing, args.days)?;
    let files = Vec::from_iter(missing.iter().map(|(file, _)| format!("{file}.pem"))).join(", ");
    print::line(&print::sanitize(&format!(
        "issued {files} with the authority in {shown_dir}"
    )))
}

fn create_authority(dir: &Path) -> Result<CertificateAuthority, Failure> {
    // Set the mode whatever the umask is: a process that can write to this directory can replace the keys.
    let created = DirBuilder::new().recursive(true).mode(0o755).create(dir);
    created.map_err(|error| Failure::failed(format_args!("{}: {error}", dir.display())))?;
    let authority =
        CertificateAuthority::new("Sidelock test authority", DAYS_MAX).map_err(Failure::failed)?;
    write_new_file(dir, "ca.pem", &authority.pem, 0o644)?;
    write_new_file(dir, "ca-key.pem", &authority.key_pem(), 0o600)?;
    Ok(authority)
}

fn load_authority(dir: &Path, days: u16) -> Result<CertificateAuthority, Failure> {
    let unusable = |reason: &str| {
        Failure::failed(format_args!(
            "cannot use the authority in {}: {reason}",
            dir.display()
        ))
    };
    let (pem, key_pem) = (read_file(dir, "ca.pem")?, read_file(dir, "ca-key.pem")?);
    let authority = CertificateAuthority::load(&pem, &key_pem, days).map_err(|it| unusable(&it))?;
    if !authority.has_matching_key() {
        return Err(unusable(
            "ca-key.pem is not the key of the first certificate in ca.pem",
        ));
    }
    if let Some(left) = days_left(&pem).filter(|left| left + 1 < days.into()) {
        print::note(&format!(
            "warning: the authority has {} days left, fewer than the new certificates: change to a new authority",
            left.max(0)
        ));
    }
    Ok(authority)
}

fn issue(
    dir: &Path,
    authority: &CertificateAuthority,
    subjects: &[(String, Subject)],
    days: u16,
) -> Result<(), Failure> {
    for (file, subject) in subjects {
        let issued = authority
            .issue_for(subject, lifetime_of(days))
            .map_err(Failure::failed)?;
        let [certificate, key] = certificate_file_names(file);
        write_new_file(dir, &certificate, &issued.pem, 0o644)?;
        write_new_file(dir, &key, &issued.key_pem, 0o600)?;
    }
    Ok(())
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

/// Fails if only the certificate or only its key exists.
fn files_exist(dir: &Path, file: &str) -> Result<bool, Failure> {
    let [certificate, key] = certificate_file_names(file);
    let exists = dir.join(&certificate).exists();
    if exists != dir.join(&key).exists() {
        return Err(Failure::failed(format_args!(
            "{} has only one of {certificate} and {key}: it needs both or neither",
            dir.display()
        )));
    }
    Ok(exists)
}

fn read_file(dir: &Path, name: &str) -> Result<String, Failure> {
    let path = dir.join(name);
    let bytes = text_file::read(&path)
        .map_err(|error| Failure::failed(format_args!("{}: {error}", path.display())))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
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
