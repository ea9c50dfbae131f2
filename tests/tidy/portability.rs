//! Only `src/platform/os` knows the operating system.

use crate::rust_files;

/// Switches by system, and the files, calls and programs that only Linux has.
const SYSTEM_WORDS: &[&str] = &[
    "target_os",
    "target_vendor",
    "target_family",
    "feature = \"portable\"",
    "env::consts::OS",
    "os::linux",
    "os::macos",
    "libc::",
    "\"/proc",
    "\"/sys/",
    "\"/dev/shm",
    "xdg-open",
    "ClockId::Boottime",
    "ClockId::Monotonic",
    "Signal::POWER",
    "statx",
    "statfs",
    "subreaper",
    "death_signal",
    "setpriority",
    "tcp_user_timeout",
    "notsent_lowat",
];

fn system_word(text: &str) -> Option<&str> {
    let product = text.split("#[cfg(test)]\nmod tests {").next()?;
    let mut code = product.lines().filter(|it| !it.trim().starts_with("//"));
    code.find(|line| SYSTEM_WORDS.iter().any(|word| line.contains(word)))
}

#[test]
fn only_one_folder_knows_the_operating_system() {
    for (file, text) in rust_files("src") {
        if !file.starts_with("platform/os/") {
            assert_eq!(system_word(&text), None, "src/{file} must use platform::os");
        }
    }
}

#[test]
fn a_file_of_linux_is_noticed_in_code_but_not_in_a_comment() {
    assert!(system_word("let stat = read(\"/proc/self/stat\");").is_some());
    assert_eq!(system_word("// Like \"/proc/self/stat\"."), None);
}
