//! In a fleet, a request never reaches another claim than the one that its id refers to.

use reqwest::Method;
use serde_json::json;

use super::operator::fleet;

const LOCKS: [&str; 2] = ["{us}/x", "{eu}/x"];

#[tokio::test]
async fn a_vote_counts_only_for_the_listed_claim() {
    let (main, eu) = fleet().await;
    let policy = json!({ "consent": { "validators": ["ops"], "needed": 1, "within_ms": 600_000 } });
    for cluster in [&main, &eu] {
        cluster.put(1, "/v1/policies/", &policy).await;
    }
    let app = main.pod().flags(&["--identity", "app"]).start().await;
    let ops = main.pod().flags(&["--identity", "ops"]).start().await;
    let ids = ["deployment-of-the-us", "deployment-of-the-eu"];
    for (id, lock) in ids.into_iter().zip(LOCKS) {
        let answer = app
            .put(id, json!({ "lock": lock, "durable": true, "queue": true }))
            .await;
        assert_eq!(answer.status, 202, "{answer:?}");
    }
    let list = async || {
        ops.until("a whole list", async || {
            let body = ops.get("/v1/consents").await.body;
            body["missing_clusters"].is_null().then_some(body)
        })
        .await
    };
    let listed = list().await;
    let [(us, us_slot), (eu, _)] = LOCKS.map(|lock| {
        let mut items = listed["items"].as_array().unwrap().iter();
        let item = items.find(|it| it["locks"][0] == lock).unwrap();
        item["claim_id"].as_str().unwrap().rsplit_once('.').unwrap()
    });
    // The last two would be the ids of the first claim if both clusters were at the same revision.
    for (id, status) in [
        (format!("{us}.{us_slot}"), 204),
        (format!("{eu}.{us_slot}"), 404),
        (eu.to_owned(), 404),
    ] {
        let path = format!("/v1/claims/{id}/consent");
        let answer = ops
            .send(Method::POST, &path, Some(json!({ "approve": true })))
            .await;
        assert_eq!(answer.status, status, "{id}: {answer:?}");
    }
    let left = list().await;
    assert_eq!(left["items"].as_array().unwrap().len(), 1, "{left}");
    assert_eq!(left["items"][0]["locks"][0], LOCKS[1]);
}
