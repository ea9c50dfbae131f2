//! Reads the history of each cluster page by page, and merges the records.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;

use super::routing::coverage::note_missing;
use super::routing::targets::Targets;
use crate::admin_client::cluster::ClusterClient;
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::{Client, ClientError, Page, encode_path_segment, parse};
use crate::cli::exit::Failure;
use crate::cli::print;
use crate::table::views::locks::PAGE_MAX;
use crate::views::history::{HistoryItemBody, HistoryList};

/// A record as it came, with its place in the order.
struct Entry {
    time: Option<String>,
    revision: u64,
    json: Value,
}

pub struct HistorySelection {
    /// A lock, or a prefix that ends with `/`.
    pub name: Option<String>,
    pub since: Option<Duration>,
    pub cluster: Option<String>,
    /// Whether the caller goes on after the last record, and therefore waits for a cluster that is down.
    pub follows: bool,
}

pub struct HistoryReader {
    clusters: Vec<ClusterHistory>,
    selection: HistorySelection,
    /// The clusters whose records are missing.
    pub missing: Vec<String>,
}

impl HistoryReader {
    pub async fn new(client: LockClient, selection: HistorySelection) -> Result<Self, Failure> {
        let (sources, missing) = match (client, selection.cluster.clone()) {
            (LockClient::Sidecar(sidecar), name) => {
                (vec![Source::Sidecar(sidecar, name)], Vec::new())
            }
            (LockClient::Node(node), Some(name)) => {
                let cluster = Targets::for_reads(&node, None).await?.named(&name)?;
                (vec![Source::Nodes(name, cluster)], Vec::new())
            }
            (LockClient::Node(node), None) => {
                let targets = Targets::for_lists(&node).await?;
                let clusters = targets.covered.clusters.into_iter();
                let sources = clusters.map(|(name, it)| Source::Nodes(name, it)).collect();
                (sources, targets.left_out)
            }
        };
        Ok(Self {
            clusters: sources.into_iter().map(ClusterHistory::new).collect(),
            selection,
            missing,
        })
    }

    /// Whether [`Self::next_page`] has more records right now.
    pub fn has_more(&self) -> bool {
        self.clusters.iter().any(|it| it.has_more)
    }

    /// The next records, oldest first. There may be none although more follow.
    pub async fn next_page(&mut self) -> Result<Vec<Value>, Failure> {
        if !self.has_more() {
            for cluster in &mut self.clusters {
                cluster.has_more = true;
            }
        }
        self.read_pages().await?;
        self.add_other_clusters();
        let mut entries = Vec::new();
        while let Some(entry) = self.take_oldest() {
            entries.push(entry.json);
        }
        Ok(entries)
    }

    async fn read_pages(&mut self) -> Result<(), Failure> {
        let selection = &self.selection;
        let reads = self.clusters.iter_mut().map(|it| it.fill(selection));
        let results = join_all(reads).await;
        let has_answer = results.iter().any(Result::is_ok);
        for (cluster, result) in self.clusters.iter_mut().zip(results) {
            let Err(error) = result else { continue };
            match cluster.source.name().filter(|_| has_answer).cloned() {
                _ if selection.follows && error.is_outage() => cluster.note_outage(error),
                Some(name) if self.missing.contains(&name) => {}
                Some(name) => {
                    note_missing(&name, &Failure::from(error).message);
                    self.missing.push(name);
                }
                None => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// A sidecar returns the history of its own cluster, and names the others.
    fn add_other_clusters(&mut self) {
        let Source::Sidecar(sidecar, None) = &self.clusters[0].source else {
            return;
        };
        let (sidecar, others) = (sidecar.clone(), self.clusters[0].others.clone());
        for name in others {
            if self
                .clusters
                .iter()
                .all(|it| it.source.name() != Some(&name))
            {
                let source = Source::Sidecar(sidecar.clone(), Some(name));
                self.clusters.push(ClusterHistory::new(source));
            }
        }
    }

    /// The revisions of one lock rise across moves. Different locks have only the clocks of their clusters in common.
    fn take_oldest(&mut self) -> Option<Entry> {
        if self.clusters.iter().any(ClusterHistory::needs_page) {
            return None;
        }
        let by_time = self.selection.lock().is_none();
        let heads = self.clusters.iter().enumerate().filter_map(|(index, it)| {
            let record = it.unread.front()?;
            Some((
                record.time.as_ref().filter(|_| by_time),
                record.revision,
                index,
            ))
        });
        let (_, _, index) = heads.min()?;
        self.clusters[index].unread.pop_front()
    }
}

impl HistorySelection {
    fn lock(&self) -> Option<&str> {
        self.name.as_deref().filter(|name| !name.ends_with('/'))
    }

    fn path(&self, after: u64) -> String {
        let prefix = encode_path_segment(self.name.as_deref().unwrap_or_default());
        let since = self.since.map(|it| format!("&since_ms={}", it.as_millis()));
        let since = since.unwrap_or_default();
        format!("/v1/history?prefix={prefix}&limit={PAGE_MAX}{since}&after_revision={after}")
    }

    /// The server selects a prefix, not a name.
    fn contains(&self, record: &HistoryItemBody) -> bool {
        let mut locks = record.locks.iter();
        self.lock()
            .is_none_or(|name| locks.any(|lock| lock.name == name))
    }
}

enum Source {
    /// Without a name, the cluster whose nodes the sidecar was given.
    Sidecar(Client, Option<String>),
    Nodes(String, ClusterClient),
}

impl Source {
    fn name(&self) -> Option<&String> {
        match self {
            Self::Sidecar(_, name) => name.as_ref(),
            Self::Nodes(name, _) => Some(name),
        }
    }
}

struct ClusterHistory {
    source: Source,
    unread: VecDeque<Entry>,
    /// The last revision that was read.
    after: u64,
    has_more: bool,
    /// Whether dropped records were noted on stderr.
    is_gap_noted: bool,
    /// The clusters that the last page did not cover.
    others: Vec<String>,
    /// Whether something was noted on stderr that is still so.
    is_noted: bool,
}

impl ClusterHistory {
    fn new(source: Source) -> Self {
        Self {
            source,
            unread: VecDeque::new(),
            after: 0,
            has_more: true,
            is_gap_noted: false,
            others: Vec::new(),
            is_noted: false,
        }
    }

    fn needs_page(&self) -> bool {
        self.has_more && self.unread.is_empty()
    }

    /// Reads the next page if it is needed.
    async fn fill(&mut self, selection: &HistorySelection) -> Result<(), ClientError> {
        if !self.needs_page() {
            return Ok(());
        }
        self.has_more = false;
        let answer = self.fetch(selection.path(self.after)).await?;
        let page: HistoryList = parse(&answer)?;
        self.others = page.missing_clusters;
        if page.dropped_up_to.is_some() && !std::mem::replace(&mut self.is_gap_noted, true) {
            let of = self.source.name().map(|name| format!(" of cluster {name}"));
            print::note(&format!(
                "records may be missing: the history{} was full, and has dropped some",
                of.unwrap_or_default()
            ));
        }
        let next = page.next_cursor.and_then(|next| next.parse().ok());
        self.has_more = next.is_some();
        let last = page.items.last().map(|record| record.revision);
        // The first record follows the session of its sidecar, so no record has the revision 1.
        self.after = next.or(last).unwrap_or(1).max(self.after);
        for (record, json) in page.items.into_iter().zip(parse::<Page>(&answer)?.items) {
            if selection.contains(&record) {
                self.unread.push_back(Entry {
                    time: record.time,
                    revision: record.revision,
                    json,
                });
            }
        }
        Ok(())
    }

    async fn fetch(&mut self, mut path: String) -> Result<Value, ClientError> {
        let client = match &self.source {
            Source::Sidecar(sidecar, name) => {
                if let Some(name) = name {
                    path.push_str(&format!("&cluster={}", encode_path_segment(name)));
                }
                LockClient::Sidecar(sidecar.clone())
            }
            Source::Nodes(_, cluster) => LockClient::Node(cluster.node().await?),
        };
        let (page, staleness) = client.get_page(&path).await?;
        match staleness {
            Some(staleness) => self.note_once(&staleness.describe()),
            None => self.is_noted = false,
        }
        Ok(page)
    }

    fn note_outage(&mut self, error: ClientError) {
        let text = match error {
            ClientError::NotConnected(text)
            | ClientError::Unreachable(text)
            | ClientError::WrongServer(text) => text,
            ClientError::Problem { detail, .. } => detail,
        };
        let of = self.source.name().map(|name| format!(" of cluster {name}"));
        let of = of.unwrap_or_default();
        self.note_once(&format!("waiting for the history{of}: {text}"));
    }

    fn note_once(&mut self, text: &str) {
        if !std::mem::replace(&mut self.is_noted, true) {
            print::note(text);
        }
    }
}
