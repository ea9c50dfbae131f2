//! Options and paged lists that the commands `locks` and `claims` share.

use super::routing::coverage::note_silent;
use super::routing::lock_endpoint::LockEndpoint;
use super::routing::targets::Targets;
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::staleness::Staleness;
use crate::admin_client::{Client, Page, encode_path_segment, parse};
use crate::cli::exit::Failure;
use crate::cli::print;
use crate::table::views::locks::PAGE_MAX;
use crate::views::locks::LockBody;

#[derive(Debug, clap::Args)]
pub struct RequestArgs {
    #[command(flatten)]
    server: LockEndpoint,
    /// Print JSON, like -o json
    #[arg(long)]
    json: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum OutputFormat {
    /// For people
    #[default]
    Table,
    /// For programs
    Json,
}

impl RequestArgs {
    pub async fn client(&self) -> Result<LockClient, Failure> {
        self.server.client().await
    }

    pub fn prints_json(&self) -> bool {
        self.json || self.output == OutputFormat::Json
    }
}

/// Arguments of commands that show one lock.
#[derive(Debug, clap::Args)]
pub struct GetLockArgs {
    #[command(flatten)]
    pub request: RequestArgs,
    /// Name of the lock
    pub name: String,
}

/// Fetches the first `limit` items of the whole fleet. Notes on stderr if items may be missing or out of date.
pub async fn fetch_list(
    client: &LockClient,
    path: &str,
    query: &str,
    limit: usize,
) -> Result<Page, Failure> {
    let path = format!("{path}?{query}");
    let mut pages = match client {
        LockClient::Sidecar(_) => fetch_pages(client, &path, limit).await?,
        LockClient::Node(node) => fetch_from_clusters(node, &path, limit).await?,
    };
    if let Some(staleness) = pages.oldest {
        print::note(&staleness.describe());
    }
    if pages.has_more || pages.list.items.len() > limit {
        print::note(&format!(
            "these are the first {limit}; there may be more: raise --limit"
        ));
    }
    pages.list.items.truncate(limit);
    Ok(pages.list)
}

#[derive(Default)]
struct FetchedPages {
    list: Page,
    oldest: Option<Staleness>,
    has_more: bool,
}

/// Merges lists of locks by name. Fails only if no cluster answers.
async fn fetch_from_clusters(
    node: &Client,
    path: &str,
    limit: usize,
) -> Result<FetchedPages, Failure> {
    let targets = Targets::for_lists(node).await?;
    let fetch = async |node| fetch_pages(&node, path, limit).await;
    let (parts, missing) = targets.gather(fetch).await?;
    let mut all = FetchedPages::default();
    all.list.missing_clusters = missing;
    for (_, pages) in parts {
        all.list.items.extend(pages.list.items);
        all.oldest = Staleness::older(all.oldest, pages.oldest);
        all.has_more |= pages.has_more;
    }
    let items = &mut all.list.items;
    items.sort_by_cached_key(|it| parse(it).ok().map(|lock: LockBody| lock.name.to_owned()));
    Ok(all)
}

async fn fetch_pages(
    client: &LockClient,
    path: &str,
    limit: usize,
) -> Result<FetchedPages, Failure> {
    let mut pages = FetchedPages::default();
    let mut cursor = Some(String::new());
    while let Some(from) = cursor.take_if(|_| pages.list.items.len() < limit) {
        let size = (limit - pages.list.items.len()).min(PAGE_MAX);
        let path = format!("{path}&limit={size}{from}");
        let (answer, staleness) = client.get_page(&path).await?;
        pages.oldest = Staleness::older(pages.oldest, staleness);
        let answer: Page = parse(&answer)?;
        if matches!(client, LockClient::Sidecar(_)) {
            let mut silent = answer.missing_clusters;
            silent.retain(|it| !pages.list.missing_clusters.contains(it));
            note_silent(&silent);
            pages.list.missing_clusters.extend(silent);
        }
        pages.list.items.extend(answer.items);
        let next = answer.next_cursor.as_deref();
        cursor = next.map(|next| format!("&cursor={}", encode_path_segment(next)));
    }
    pages.has_more = cursor.is_some();
    Ok(pages)
}
