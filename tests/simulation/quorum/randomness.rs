//! Replaces the C function `getrandom`, so that the system's random numbers come from the seed, too. They decide the
//! order of hash maps, tokio's choices and openraft's election timeouts.

use std::cell::RefCell;
use std::fs::File;
use std::io::Read;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

thread_local! {
    static RNG: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds all random numbers of this thread. Must be the first call in a new thread, because existing hash maps keep
/// their order.
pub fn seed(seed: u64) {
    RNG.with(|rng| *rng.borrow_mut() = Some(SmallRng::seed_from_u64(seed)));
}

fn fill(buffer: &mut [u8]) -> bool {
    let seeded = RNG.try_with(|rng| match &mut *rng.borrow_mut() {
        Some(rng) => {
            rng.fill_bytes(buffer);
            true
        }
        None => false,
    });
    seeded.unwrap_or(false) || {
        // Threads without a seed, such as those of the test runner, get real random numbers.
        let filled = File::open("/dev/urandom").and_then(|mut file| file.read_exact(buffer));
        filled.is_ok()
    }
}

/// Replaces the libc function of the same name.
///
/// `buffer` must point to `length` writable bytes, as for the libc function.
#[expect(unsafe_code, reason = "it has the C function's name and signature")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: guaranteed by the caller. The length is not 0, so the pointer is not null.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    match fill(bytes) {
        true => length.cast_signed(),
        false => -1,
    }
}
