//! Names and numbers of the lock table. Constructors check the values.

use std::borrow::Borrow;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

/// Longest lock name, in bytes of UTF-8.
pub const LOCK_NAME_BYTES_MAX: usize = 512;
/// Longest claim id or owner, in bytes.
pub const CLAIM_ID_BYTES_MAX: usize = 128;
/// Tokens stay exactly representable in an IEEE 754 double, since JSON readers use one.
pub const TOKEN_MAX: u64 = (1 << 53) - 1;
/// Durable claims have seqs from here on. The operations of a session never get there.
pub const DURABLE_SEQS: u64 = 1 << 52;
/// Highest priority class; 0 is the default and the lowest.
pub const PRIORITY_MAX: u8 = 9;

/// The reason why a text is not a valid name or id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error("must not be empty")]
    Empty,
    #[error("must have at most {0} bytes")]
    TooLong(usize),
    #[error("must not contain the character U+{0:04X}")]
    InvalidCharacter(u32),
    /// `.` and `..` would vanish when a client normalises a URL path.
    #[error("must not be \".\" or \"..\"")]
    DotSegment,
}

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $max:expr, $allowed:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            pub fn parse(text: &str) -> Result<Self, IdError> {
                let allowed: fn(char) -> bool = $allowed;
                if text.is_empty() {
                    return Err(IdError::Empty);
                }
                if text.len() > $max {
                    return Err(IdError::TooLong($max));
                }
                if text == "." || text == ".." {
                    return Err(IdError::DotSegment);
                }
                match text.chars().find(|c| !allowed(*c)) {
                    Some(c) => Err(IdError::InvalidCharacter(c as u32)),
                    None => Ok(Self(text.into())),
                }
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            /// Sorts and compares as its text, so that maps can be searched by text.
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &self.0)
            }
        }
    };
}

text_id!(
    /// The name of a lock: 1 to 512 bytes of UTF-8 without control characters.
    LockName,
    LOCK_NAME_BYTES_MAX,
    |c| !c.is_control()
);
text_id!(
    /// The app's id of a claim: `[A-Za-z0-9._~-]{1,128}`, unique within a sidecar and new for each attempt.
    ClaimId,
    CLAIM_ID_BYTES_MAX,
    is_id_character
);

/// A lookup, because the processor mispredicts every other range check on random hexadecimal digits.
fn is_id_character(character: char) -> bool {
    static ALLOWED: [bool; 128] = {
        let (mut allowed, mut byte) = ([false; 128], 0_u8);
        while byte < 128 {
            allowed[byte as usize] =
                byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'~' | b'-');
            byte += 1;
        }
        allowed
    };
    ALLOWED.get(character as usize) == Some(&true)
}

/// An owner never uses two of its claims at the same time. By default, each claim is its own owner.
///
/// On the wire and on disk, an owner has the syntax of a claim id, because earlier releases accept nothing else. Other text
/// is escaped there, and kept here behind the stored form and a NUL. So all releases sort and compare owners alike.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(Arc<str>);

impl OwnerId {
    /// Begins a stored form in which `~` and two hexadecimal digits stand for a byte.
    const ESCAPED: &str = "~~";
    const IMPLICIT: &str = "~auto.";
    const CALL_STACK: &str = "~auto.stack.";

    /// The default owner: the claim itself. Both share one text, because there may be a million claims.
    pub fn of(claim: &ClaimId) -> Self {
        match claim.0.strip_prefix(Self::ESCAPED).and_then(unescape) {
            Some(text) => Self(format!("{claim}\0{text}").into()),
            None => Self(claim.0.clone()),
        }
    }

    /// Parses the form of [`Self::stored`].
    pub fn parse(stored: &str) -> Result<Self, IdError> {
        ClaimId::parse(stored).map(|id| Self::of(&id))
    }

    /// Accepts any text without control characters. If its escaped form is too long, a checksum replaces its end.
    pub fn from_text(text: &str) -> Result<Self, IdError> {
        match Self::parse(text) {
            Err(IdError::InvalidCharacter(_)) => {}
            plain => return plain,
        }
        if let Some(control) = text.chars().find(|c| c.is_control()) {
            return Err(IdError::InvalidCharacter(control as u32));
        }
        let (mut shown, mut checksum) = (text.to_owned(), String::new());
        loop {
            match Self::parse(&format!("{}{}{checksum}", Self::ESCAPED, escape(&shown))) {
                Err(IdError::TooLong(_)) => shown.pop(),
                escaped => return escaped,
            };
            checksum = format!("...{:016x}", OWNER_CHECKSUM.checksum(text.as_bytes()));
        }
    }

    /// An owner that a client package has derived from a thread or task. The app has not asked for it.
    pub fn implicit(id: &ClaimId) -> Result<Self, IdError> {
        let too_long = |_| IdError::TooLong(CLAIM_ID_BYTES_MAX - Self::IMPLICIT.len());
        Self::parse(&format!("{}{id}", Self::IMPLICIT)).map_err(too_long)
    }

    pub fn is_implicit(&self) -> bool {
        self.0.starts_with(Self::IMPLICIT)
    }

    /// Whether the client package has stated that no outer block of this implicit owner can end while an inner one waits.
    pub fn is_call_stack(&self) -> bool {
        self.0.starts_with(Self::CALL_STACK)
    }

    /// The text for people.
    pub fn as_str(&self) -> &str {
        self.0.split_once('\0').map_or(&*self.0, |(_, text)| text)
    }

    /// The text for the wire and the disk.
    pub fn stored(&self) -> &str {
        if !self.0.starts_with(Self::ESCAPED) {
            return &self.0;
        }
        self.0
            .split_once('\0')
            .map_or(&*self.0, |(stored, _)| stored)
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

static OWNER_CHECKSUM: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_XZ);

fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"._-".contains(&byte) {
            true => escaped.push(byte.into()),
            false => escaped += &format!("~{byte:02X}"),
        }
    }
    escaped
}

fn unescape(escaped: &str) -> Option<String> {
    let (first, rest) = escaped.split_once('~')?;
    let mut bytes = first.as_bytes().to_vec();
    for part in rest.split('~') {
        let (digits, plain) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(plain.bytes());
    }
    let text = String::from_utf8(bytes).ok()?;
    (!text.contains(char::is_control)).then_some(text)
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id!(
    /// The id of a session: the table's revision that opened it, so it is never reused.
    SessionId(u64)
);
number_id!(
    /// Counts the processes that have used a session. Operations of an older generation are refused.
    Generation(u32)
);
number_id!(
    /// The number of an operation in its session, from 1. Operations apply strictly in this order.
    Seq(u64)
);
number_id!(
    /// The number of a renewal in its session, from 1.
    RenewalNumber(u64)
);
number_id!(
    /// Counts the transitions of the lock table.
    Revision(u64)
);
number_id!(
    /// The number of a lock-delay, so that its timer cannot end a newer one.
    DelayNumber(u64)
);

/// A random 128-bit key by which a sidecar names its session before it has an id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionKey(pub u128);

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The key lets a sidecar take the session over.
        f.write_str("SessionKey(..)")
    }
}

/// The name of a claim in the lock table: its session, and the number of the operation that requested it.
/// Releases use this name, so none of them can end a later attempt with the same claim id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimRef {
    /// The session of the claim.
    pub session: SessionId,
    /// The operation that requested the claim. For a durable claim, [`DURABLE_SEQS`] plus a revision.
    pub seq: Seq,
}

impl ClaimRef {
    /// Whether the claim is durable, so that it can outlive its session.
    pub fn is_durable(self) -> bool {
        self.seq.0 >= DURABLE_SEQS
    }

    /// The name of a new durable claim. A revision is never reused.
    pub(crate) fn durable(session: SessionId, revision: Revision) -> Self {
        let seq = Seq(DURABLE_SEQS + revision.0);
        Self { session, seq }
    }

    /// The revision of the request, for a durable claim.
    pub fn durable_revision(self) -> Revision {
        Revision(self.seq.0 - DURABLE_SEQS)
    }

    /// The first and the last possible claim of a session, durable claims included.
    pub(crate) fn range_of(session: SessionId) -> (Self, Self) {
        let claim = |seq| Self { session, seq };
        (claim(Seq(0)), claim(Seq(u64::MAX)))
    }
}

/// A fencing token: 1 to 2^53 - 1, greater than that of every earlier incompatible holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(NonZeroU64);

impl Token {
    /// `None` for zero and beyond [`TOKEN_MAX`].
    pub fn new(value: u64) -> Option<Self> {
        if value > TOKEN_MAX {
            return None;
        }
        NonZeroU64::new(value).map(Self)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Consecutive fencing tokens, reserved for one grant or one delegation. A sidecar takes the tokens of its local
/// grants from the block of the delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TokenBlock {
    first: u64,
    len: u64,
}

impl TokenBlock {
    /// `len` tokens from `first` on. `None` if a number is out of range.
    pub fn new(first: u64, len: u64) -> Option<Self> {
        let last = first.checked_add(len)?.checked_sub(1)?;
        (len == 0 || (first > 0 && last <= TOKEN_MAX)).then_some(Self { first, len })
    }

    /// Removes the smallest token.
    pub fn pop_first(&mut self) -> Option<Token> {
        self.len = self.len.checked_sub(1)?;
        let token = Token::new(self.first);
        self.first += 1;
        token
    }

    /// The smallest token, if any is left.
    pub fn first(self) -> Option<Token> {
        (self.len > 0).then(|| Token::new(self.first)).flatten()
    }

    /// The largest token, if any is left.
    pub fn last(self) -> Option<Token> {
        let last = (self.first + self.len).checked_sub(1)?;
        (self.len > 0).then(|| Token::new(last)).flatten()
    }

    /// The tokens, in ascending order.
    pub fn tokens(self) -> impl Iterator<Item = Token> {
        // With `map`, the length is known, so collecting them takes one allocation.
        let numbers = self.first..self.first + self.len;
        numbers.map(|number| Token::new(number).expect("a block has only valid tokens"))
    }

    pub fn len(self) -> u64 {
        self.len
    }

    pub fn is_empty(self) -> bool {
        self.len == 0
    }
}
