//! Queries over more entities than fit in one index block or one scan step.

use futures_util::future::join_all;

use super::queries::{entity_ids, query_url};
use super::*;

type Predicate = fn(&usize) -> bool;

fn id(number: usize) -> String {
    format!("urn:a:{number}")
}

async fn upsert_all(gateway: &Gateway, entities: impl Iterator<Item = Value>) {
    for batch in entities.collect::<Vec<_>>().chunks(500) {
        let response = gateway.post(UPSERT, &json!(batch)).await;
        assert!(matches!(response.status, 201 | 204), "{}", response.text());
    }
}

#[tokio::test]
async fn counts_and_pages_are_correct_after_deletes_and_type_changes() {
    const COUNT: usize = 3_500;
    let mut gateway = Gateway::start().await;
    upsert_all(&gateway, (0..COUNT).map(|n| json!({"id": id(n), "type": "A", "n": n}))).await;
    // Delete more than a whole block, then give old entities a new type in descending order.
    gateway.delete(&query_url(&[("q", "n==900..2100")])).await.expect(204);
    let exists = |n: &usize| !(900..=2_100).contains(n);
    let types = |n: usize| if n.is_multiple_of(4) { json!("B") } else { json!(["A", "B"]) };
    let changed = (0..COUNT).rev().filter(exists).filter(|n| n.is_multiple_of(2));
    upsert_all(&gateway, changed.map(|n| json!({"id": id(n), "type": types(n), "n": n}))).await;
    gateway.restart().await;

    let selections: [(_, Predicate); 6] = [
        (("type", "A"), |n| !n.is_multiple_of(4)),
        (("type", "B"), |n| n.is_multiple_of(2)),
        (("type", "A,B"), |_| true),
        (("type", "A;B"), |n| n % 4 == 2),
        (("local", "true"), |_| true),
        (("q", "n>100"), |n| *n > 100),
    ];
    for (selection, selects) in selections {
        let all: Vec<_> = (0..COUNT).filter(exists).filter(selects).map(id).collect();
        for (offset, with_count) in
            [(0, true), (700, false), (all.len() - 300, false), (all.len() - 1, true), (all.len(), true)]
        {
            let paging = [("limit", "300"), ("offset", &offset.to_string()), ("count", &with_count.to_string())];
            let page = gateway.get(&query_url(&[&paging[..], &[selection]].concat())).await;
            let count = page.header("ngsild-results-count").map(|count| count.parse().unwrap());
            assert_eq!(count, with_count.then_some(all.len()), "{selection:?}");
            let has_next = page.headers.get_all("link").iter().any(|link| link.to_str().unwrap().contains("\"next\""));
            assert_eq!(has_next, offset + 300 < all.len(), "{selection:?} from {offset}");
            let expected: Vec<_> = all.iter().skip(offset).take(300).cloned().collect();
            assert_eq!(entity_ids(page), expected, "{selection:?} from {offset}");
        }
    }
    let named = [3_499, 1_000, 4, 1, 1].map(id).join(",");
    assert_eq!(entity_ids(gateway.get(&query_url(&[("type", "A"), ("id", &named)])).await), [id(1), id(3_499)]);
}

#[tokio::test]
async fn slow_queries_time_out_and_do_not_block_other_lists() {
    let gateway = Gateway::with_config("[store]\nread_seconds = 1").await;
    let text = "ab".repeat(1_000);
    upsert_all(&gateway, (0..1_000).map(|n| json!({"id": id(n), "type": "A", "text": text}))).await;
    let slow = query_url(&[("q", &["text~=(a|b){9}c"; 100].join("|"))]);
    let scans = join_all((0..4).map(|_| gateway.get(&slow).send()));
    let others = async {
        for _ in 0..5 {
            for path in
                ["/measurement/measurements", "/inventory/managedObjects", &query_url(&[("type", "A"), ("limit", "1")])]
            {
                gateway.get(path).await.expect(200);
            }
        }
    };
    let mut scans = std::pin::pin!(scans);
    tokio::select! {
        _ = &mut scans => panic!("the other lists waited for the slow queries"),
        () = others => {}
    }
    for response in scans.await {
        assert_problem(response.unwrap(), 503, "InternalError", "Narrow it by type or id");
    }
}
