//! The latest lookup and the last known addresses of each name. The caller supplies the time and the answers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Answer, Lookup, LookupError, SLOW_AFTER};

/// How long the answer to a slow lookup serves new callers. Those who gave up waiting for it retry within this time.
const LATE_ANSWER_TTL: Duration = Duration::from_secs(1);

/// A lookup that has run this long gets a second query, since the first may have lost a packet. By default, glibc would
/// wait 5 s before it sends that packet again.
const SECOND_QUERY_AFTER: Duration = Duration::from_millis(500);

/// The number of concurrent queries for one name.
const QUERIES_MAX: usize = 2;

/// The number of names that are kept. Nodes that come and go may each have a new name.
const NAMES_MAX: usize = 1_024;

/// The names that have been looked up, each as `HOST:PORT`.
#[derive(Debug)]
pub(super) struct Names(BTreeMap<String, Name>);

#[derive(Debug)]
struct Name {
    latest: Lookup,
    /// When the latest lookup ended, or `None` while it runs.
    ended: Option<Instant>,
    /// The running calls of the system's resolver. One of them may have outlived its lookup.
    queries: usize,
    last_addresses: Option<Vec<SocketAddr>>,
    /// When the first lookup since the last successful one began, and the latest error.
    unresolved: Option<(Instant, LookupError)>,
}

impl Names {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns the lookup that serves a new caller, and whether that caller must start a query and
    /// [finish](Self::finish_query) it.
    pub(super) fn request(&mut self, address: &str, now: Instant) -> (Lookup, bool) {
        if self.0.len() >= NAMES_MAX && !self.0.contains_key(address) {
            self.forget_oldest();
        }
        let name = self.0.entry(address.to_owned()).or_insert_with(|| Name::new(now));

        let began = name.latest.began;
        let needs_query = match name.ended {
            None => name.queries < QUERIES_MAX && now - began >= SECOND_QUERY_AFTER,
            Some(ended) if ended - began >= SLOW_AFTER && now - ended < LATE_ANSWER_TTL => false,
            Some(_) => {
                name.begin_lookup(now);
                true
            }
        };
        name.queries += usize::from(needs_query);
        (name.latest.clone(), needs_query)
    }

    /// Records the result of a query. It ends the running lookup, unless another query was faster.
    pub(super) fn finish_query(&mut self, address: &str, found: io::Result<Vec<SocketAddr>>, now: Instant) {
        let name = self.0.get_mut(address).expect("a name is kept while a query runs");
        name.queries -= 1;
        if name.ended.is_none() {
            name.end_lookup(found.map_err(|error| LookupError::Failed(Arc::new(error))), now);
        }
    }

    pub(super) fn last_addresses(&self, address: &str) -> Option<Vec<SocketAddr>> {
        self.0.get(address)?.last_addresses.clone()
    }

    pub(super) fn unresolved(&self, address: &str) -> Option<(Instant, LookupError)> {
        self.0.get(address)?.unresolved.clone()
    }

    /// Forgets the idle name whose latest lookup began first.
    fn forget_oldest(&mut self) {
        let idle = self.0.iter().filter(|(_, name)| name.queries == 0);
        if let Some(oldest) = idle.min_by_key(|(_, name)| name.latest.began).map(|(address, _)| address.clone()) {
            self.0.remove(&oldest);
        }
    }
}

impl Name {
    /// A name without a running lookup or an answer.
    fn new(now: Instant) -> Self {
        Self { latest: Lookup::new(now), ended: Some(now), queries: 0, last_addresses: None, unresolved: None }
    }

    fn begin_lookup(&mut self, now: Instant) {
        self.latest = Lookup::new(now);
        self.ended = None;
        self.unresolved.get_or_insert((now, LookupError::Unanswered));
    }

    fn end_lookup(&mut self, answer: Answer, now: Instant) {
        match &answer {
            Ok(addresses) => {
                self.last_addresses = Some(addresses.clone());
                self.unresolved = None;
            }
            Err(error) => self.unresolved = self.unresolved.take().map(|(since, _)| (since, error.clone())),
        }

        self.ended = Some(now);
        self.latest.answer.send_replace(Some(answer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "node1:7376";

    fn addresses(last_byte: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, last_byte], 7376).into()]
    }

    fn failure() -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other("unknown name"))
    }

    #[test]
    fn a_dns_result_is_reused_only_after_a_slow_lookup_and_only_briefly() {
        for (took_ms, asked_after_ms, is_reused) in
            [(5, 5, false), (199, 200, false), (200, 1_199, true), (10_000, 10_999, true), (10_000, 11_000, false)]
        {
            let began = Instant::now();
            let mut names = Names::new();
            names.request(NAME, began);
            names.finish_query(NAME, Ok(addresses(1)), began + Duration::from_millis(took_ms));

            let (lookup, needs_query) = names.request(NAME, began + Duration::from_millis(asked_after_ms));
            let has_answer = lookup.answer.borrow().is_some();
            assert_eq!((has_answer, needs_query), (is_reused, !is_reused), "{took_ms} ms, {asked_after_ms} ms");
        }
    }

    #[test]
    fn a_hanging_dns_lookup_is_retried_once_and_the_first_result_wins() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let mut names = Names::new();
        let requests = [0, 499, 500, 501, 60_000].map(|millis| names.request(NAME, at(millis)));
        assert_eq!(requests.each_ref().map(|(_, needs_query)| *needs_query), [true, false, true, false, false]);

        names.finish_query(NAME, Ok(addresses(1)), at(60_001));
        names.finish_query(NAME, failure(), at(60_002));
        assert!(requests.iter().all(|(lookup, _)| matches!(*lookup.answer.borrow(), Some(Ok(_)))));
        assert!(names.unresolved(NAME).is_none());
    }

    #[test]
    fn a_failed_lookup_marks_a_name_as_unresolved_but_keeps_its_last_addresses() {
        let began = Instant::now();
        let mut names = Names::new();
        let mut look_up = |second, found| {
            let now = began + Duration::from_secs(second);
            names.request(NAME, now);
            names.finish_query(NAME, found, now);
            let unresolved_since = names.unresolved(NAME).map(|(since, _)| (since - began).as_secs());
            (names.last_addresses(NAME), unresolved_since)
        };

        assert_eq!(look_up(0, failure()), (None, Some(0)));
        assert_eq!(look_up(1, Ok(addresses(1))), (Some(addresses(1)), None));
        assert_eq!(look_up(2, failure()), (Some(addresses(1)), Some(2)));
        assert_eq!(look_up(3, failure()), (Some(addresses(1)), Some(2)));
        assert_eq!(look_up(4, Ok(addresses(2))), (Some(addresses(2)), None));
    }

    #[test]
    fn a_full_dns_cache_evicts_the_oldest_name_without_a_running_lookup() {
        let mut now = Instant::now();
        let mut names = Names::new();
        names.request(NAME, now);
        for number in 0..NAMES_MAX {
            now += Duration::from_secs(1);
            let address = format!("pod-{number}:7376");
            names.request(&address, now);
            names.finish_query(&address, Ok(addresses(1)), now);
        }

        assert!(names.0.contains_key(NAME));
        assert_eq!(names.last_addresses("pod-0:7376"), None);
        assert_eq!(names.last_addresses("pod-1:7376"), Some(addresses(1)));
    }
}
