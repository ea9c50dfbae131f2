//! The leader's part for durable claims and transactions, as in `core/sessions/durable_requests.rs`.

use sidelock_table::command::{Change, Command, LeaseRenewal};
use sidelock_table::id::{ClaimId, SessionId};
use sidelock_table::reply::{DurableReply, Reply};
use sidelock_table::team::TeamClaimId;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::v1;

use crate::world::{World, at};

/// A query that the leader has received and not answered.
pub struct OpenQuery {
    id: u64,
    request: DurableRequest,
    received_at: u64,
}

impl World {
    pub fn receive_query(&mut self, pod: usize, query: v1::Query) {
        let Some(v1::query::Query::Durable(request)) = query.query else {
            panic!("the apps read no locks");
        };
        let request = DurableRequest::try_from(request).expect("our own frame");
        let (id, received_at) = (query.id, self.now);
        self.pods[pod].queries.push(OpenQuery {
            id,
            request,
            received_at,
        });
    }

    /// Answers all queries but the long polls whose claim has not changed.
    pub fn answer_queries(&mut self, pod: usize) {
        for query in std::mem::take(&mut self.pods[pod].queries) {
            if self.must_wait(&query) {
                self.pods[pod].queries.push(query);
                continue;
            }
            let reply = self.answer(self.pods[pod].session, query.request);
            let reply = v1::QueryReply {
                id: query.id,
                linearizable: true,
                age_ms: 0,
                reply: Some(v1::query_reply::Reply::Durable((&reply).into())),
            };
            let frame = v1::CoreFrame {
                queries: vec![reply],
                ..v1::CoreFrame::default()
            };
            self.send_to_pod(pod, frame);
        }
    }

    fn must_wait(&self, query: &OpenQuery) -> bool {
        let DurableRequest::Get {
            id,
            after_revision,
            wait_ms,
        } = &query.request
        else {
            return false;
        };
        self.now < query.received_at + u64::from(*wait_ms)
            && self
                .table
                .durable_claim(&TeamClaimId::without_team(id))
                .is_some()
            && self
                .table
                .durable_view(&TeamClaimId::without_team(id))
                .is_some_and(|it| it.revision <= *after_revision)
    }

    fn answer(&mut self, session: Option<SessionId>, request: DurableRequest) -> DurableReply {
        let session = || session.expect("locks are requested on an attached stream");
        let command = match request {
            DurableRequest::Get { id, .. } => {
                let Some(mut view) = self.table.durable_view(&TeamClaimId::without_team(&id))
                else {
                    return DurableReply::Unknown;
                };
                view.left_ms = self.lease_left_ms(&id);
                return DurableReply::Found(view);
            }
            DurableRequest::Renew {
                id,
                ttl_ms,
                is_confirmation,
                ..
            } => return self.renew_lease(&id, ttl_ms, is_confirmation),
            DurableRequest::Take(mut take) => {
                take.session = session();
                Command::Take(take)
            }
            DurableRequest::Release(release) => {
                let is_live = self
                    .table
                    .durable_claim(&TeamClaimId::without_team(&release.id))
                    .is_some();
                self.durable.give_backs += u64::from(is_live && release.attempt.is_some());
                Command::ReleaseDurable(release)
            }
            DurableRequest::Transact(mut transaction) => {
                transaction.session = session();
                for change in &mut transaction.changes {
                    if let Change::Take(take) = change {
                        take.session = session();
                    }
                }
                Command::Transact(transaction)
            }
            other => panic!("no app sends {other:?}"),
        };
        match self.apply(&command) {
            Reply::Durable(reply) => *reply,
            other => panic!("unexpected reply about a durable claim: {other:?}"),
        }
    }

    fn renew_lease(&mut self, id: &ClaimId, ttl_ms: u32, is_confirmation: bool) -> DurableReply {
        let Some(claim) = self.table.durable_claim(&TeamClaimId::without_team(id)) else {
            return self
                .table
                .renewal_reply(&TeamClaimId::without_team(id), None);
        };
        let lease = self.table.lease(claim).expect("it is live");
        let requested_ttl_ms = Some(ttl_ms).filter(|ms| *ms > 0);
        let ttl_ms = requested_ttl_ms.unwrap_or(lease.default_ttl_ms());
        let renewal = LeaseRenewal {
            claim,
            ttl_ms: ttl_ms.max(self.lease_left_ms(id)),
            based_on: lease.number,
            value: None,
            is_last: false,
            requested_ttl_ms,
            is_confirmation,
        };
        match self.apply(&Command::RenewLeases(vec![renewal])) {
            Reply::LeasesRenewed(mut renewed) => self
                .table
                .renewal_reply(&TeamClaimId::without_team(id), renewed.remove(0)),
            other => panic!("unexpected reply to a renewal: {other:?}"),
        }
    }

    fn lease_left_ms(&self, id: &ClaimId) -> u32 {
        let timer = self
            .table
            .durable_claim(&TeamClaimId::without_team(id))
            .and_then(|claim| self.table.lease_timer(claim));
        timer.map_or(0, |timer| {
            let age = self.applied.min_age(at(self.now), timer.renewed_at);
            timer.ttl_ms.saturating_sub(age.as_millis() as u32)
        })
    }
}
