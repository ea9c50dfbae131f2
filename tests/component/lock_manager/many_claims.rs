//! The lock manager with a million claims.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::test_bench::{Bench, request};

#[test]
fn forty_thousand_live_claims() {
    check_leases(40_000);
}

#[test]
#[ignore = "slow: two minutes of one core"]
fn a_million_live_claims() {
    check_leases(1_000_000);
}

/// Renews claims in random order, and then each once more. Every claim must end exactly with its lease.
fn check_leases(count: u64) {
    const BATCH: u64 = 4_000;
    let mut bench = Bench::open();
    for batch in 0..count / BATCH {
        for n in 0..BATCH {
            let name = format!("c{}", batch * BATCH + n);
            let mut claim_request = request("a");
            claim_request.ttl = Duration::from_millis(86_400_000);
            bench.claim_later(&name, claim_request);
        }
        bench.send();
        for (seq, _) in std::mem::take(&mut bench.operations) {
            bench.revision += 1;
            let claim = sidelock_table::id::ClaimRef {
                session: bench.session,
                seq,
            };
            let grant = sidelock_table::reply::Grant {
                claim,
                revision: sidelock_table::id::Revision(bench.revision),
                tokens: vec![crate::test_bench::token(seq.0)],
            };
            bench.reply(seq, sidelock_table::reply::OperationReply::Granted(grant));
        }
        bench.responses.clear();
    }
    assert_eq!(bench.manager.live_claims(), count);
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..count / 5 {
        let name = format!("c{}", rng.random_range(0..count));
        let claim = crate::test_bench::id(&name);
        let ttl = Duration::from_millis(rng.random_range(5_000..3_600_000));
        bench.step(|manager, now| manager.renew_by_id(now, &claim, Some(ttl), None));
    }
    assert_eq!(bench.manager.live_claims(), count);
    for n in 0..count {
        let claim = crate::test_bench::id(&format!("c{n}"));
        let ttl = Duration::from_millis(5_000 + n % 4_000);
        bench.step(|manager, now| manager.renew_by_id(now, &claim, Some(ttl), None));
    }
    bench.pass(4_999);
    assert_eq!(bench.manager.live_claims(), count);
    bench.pass(2_000);
    assert_eq!(bench.manager.live_claims(), count / 2);
    bench.pass(2_000);
    assert_eq!(bench.manager.live_claims(), 0);
}
