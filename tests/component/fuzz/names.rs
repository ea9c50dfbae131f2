//! Random texts are parsed as names and ids.

use sidelock::table::id::{CLAIM_ID_BYTES_MAX, ClaimId, LOCK_NAME_BYTES_MAX, LockName, OwnerId};

use crate::dice::Dice;
use crate::fuzz;

#[test]
fn valid_names_stay_as_they_are_and_others_are_refused() {
    fuzz!(80_000, |mut dice: Dice| {
        let mut bytes = dice.text(&["orders/42", "a", "\u{2713}"]).into_bytes();
        if !bytes.is_empty() {
            dice.mangle(&mut bytes);
        }
        bytes.extend_from_slice(dice.rest());
        check(&String::from_utf8_lossy(&bytes));
    });
}

fn check(text: &str) {
    let dots = text == "." || text == "..";
    if let Ok(name) = LockName::parse(text) {
        assert_eq!(name.as_str(), text);
        assert!((1..=LOCK_NAME_BYTES_MAX).contains(&text.len()) && !dots);
        assert!(!text.chars().any(char::is_control), "{text:?}");
    }
    if let Ok(owner) = OwnerId::from_text(text) {
        assert!(!owner.as_str().contains(char::is_control), "{text:?}");
        assert_eq!(OwnerId::parse(owner.stored()).as_ref(), Ok(&owner));
    }
    let claim = ClaimId::parse(text);
    let owner = OwnerId::parse(text);
    assert_eq!(claim.is_ok(), owner.is_ok(), "{text:?}");
    if let (Ok(claim), Ok(owner)) = (claim, owner) {
        assert_eq!((claim.as_str(), owner.stored()), (text, text));
        assert!((1..=CLAIM_ID_BYTES_MAX).contains(&text.len()) && !dots);
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
        assert!(text.bytes().all(plain), "{text:?}");
    }
}
