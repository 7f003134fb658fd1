//! The index that finds the subscriptions which match a topic.

use std::collections::HashMap;

use super::ids::SessionId;

/// Maximum memory of all subscriptions in bytes, by the estimate of [`cost`].
const BYTES_MAX: usize = 256 << 20;

/// The subscribers of one filter with their options, sorted by session.
type Subscribers<T> = Vec<(SessionId, T)>;

#[derive(Debug)]
pub(super) struct Router<T> {
    /// Filters without wildcards, which are the most numerous and need no tree.
    exact: HashMap<Box<str>, Subscribers<T>>,
    wildcards: Level<T>,
    bytes: usize,
}

#[derive(Debug)]
struct Level<T> {
    subscribers: Subscribers<T>,
    children: HashMap<Box<str>, Self>,
}

impl<T> Default for Router<T> {
    fn default() -> Self {
        Self { exact: HashMap::new(), wildcards: Level::default(), bytes: 0 }
    }
}

impl<T> Default for Level<T> {
    fn default() -> Self {
        Self { subscribers: Vec::new(), children: HashMap::new() }
    }
}

impl<T: Copy> Router<T> {
    pub(super) fn has_room(&self, filter: &str) -> bool {
        self.bytes + cost(filter) <= BYTES_MAX
    }

    /// Adds a subscription, or replaces its options.
    pub(super) fn insert(&mut self, filter: &str, session: SessionId, options: T) {
        let subscribers = if has_wildcard(filter) {
            let levels = filter.split('/');
            &mut levels
                .fold(&mut self.wildcards, |level, name| level.children.entry(name.into()).or_default())
                .subscribers
        } else {
            self.exact.entry(filter.into()).or_insert_with(|| Vec::with_capacity(1))
        };
        match subscribers.binary_search_by_key(&session, |(session, _)| *session) {
            Ok(index) => subscribers[index].1 = options,
            Err(index) => {
                subscribers.insert(index, (session, options));
                self.bytes += cost(filter);
            }
        }
    }

    /// Removes a subscription that exists.
    pub(super) fn remove(&mut self, filter: &str, session: SessionId) {
        self.bytes -= cost(filter);
        if has_wildcard(filter) {
            self.wildcards.remove(Some(filter), session);
        } else if self.exact.get_mut(filter).is_some_and(|subscribers| remove(subscribers, session)) {
            self.exact.remove(filter);
        }
    }

    /// Replaces the contents of `matches` by the subscriptions for a topic, sorted by session.
    pub(super) fn find(&self, topic: &str, matches: &mut Subscribers<T>) {
        matches.clear();
        matches.extend(self.exact.get(topic).into_iter().flatten());
        self.wildcards.find(Some(topic), !topic.starts_with('$'), matches);
        matches.sort_by_key(|(session, _)| *session);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.wildcards.children.is_empty() && self.bytes == 0
    }
}

impl<T: Copy> Level<T> {
    /// `rest` holds the topic's remaining levels. A wildcard does not match a leading `$`.
    fn find(&self, rest: Option<&str>, allows_wildcards: bool, matches: &mut Subscribers<T>) {
        let wildcard = |name| self.children.get(name).filter(|_| allows_wildcards);
        matches.extend(wildcard("#").into_iter().flat_map(|level| &level.subscribers));
        let Some((name, rest)) = rest.map(split_level) else { return matches.extend(&self.subscribers) };
        for level in self.children.get(name).into_iter().chain(wildcard("+")) {
            level.find(rest, true, matches);
        }
    }

    /// Returns whether this level is unused afterwards.
    fn remove(&mut self, rest: Option<&str>, session: SessionId) -> bool {
        match rest.map(split_level) {
            None => _ = remove(&mut self.subscribers, session),
            Some((name, rest)) => {
                if self.children.get_mut(name).is_some_and(|level| level.remove(rest, session)) {
                    self.children.remove(name);
                }
            }
        }
        self.subscribers.is_empty() && self.children.is_empty()
    }
}

/// Returns whether no subscriber is left.
fn remove<T>(subscribers: &mut Subscribers<T>, session: SessionId) -> bool {
    if let Ok(index) = subscribers.binary_search_by_key(&session, |(session, _)| *session) {
        subscribers.remove(index);
    }
    subscribers.is_empty()
}

fn split_level(text: &str) -> (&str, Option<&str>) {
    text.split_once('/').map_or((text, None), |(name, rest)| (name, Some(rest)))
}

fn has_wildcard(filter: &str) -> bool {
    filter.contains(['+', '#'])
}

/// Estimates the memory of a subscription in bytes, as if it shared no level with another.
fn cost(filter: &str) -> usize {
    2 * filter.len() + 256 * if has_wildcard(filter) { filter.split('/').count() } else { 1 }
}

#[cfg(test)]
mod tests {
    use mqtt_proto::QoS;

    use super::*;
    use crate::engine::session::Options;
    use crate::topic;

    #[test]
    fn router_agrees_with_matching_each_filter_and_frees_its_levels() {
        let paths = |names: &[&str]| {
            let pairs = names.iter().flat_map(|a| names.iter().map(move |b| format!("{a}/{b}")));
            let short: Vec<_> = names.iter().map(ToString::to_string).chain(pairs).collect();
            short.iter().flat_map(|path| [path.clone(), format!("a/{path}")]).collect::<Vec<_>>()
        };
        let filters: Vec<_> =
            paths(&["a", "", "$a", "+", "#"]).into_iter().filter(|it| topic::is_well_formed(it)).collect();
        let start = Default::default();
        let options =
            Options { qos: QoS::Level0, no_local: false, retain_as_published: false, id: None, start };
        let (mut router, mut matches) = (Router::default(), Vec::new());
        filters.iter().enumerate().for_each(|(session, filter)| router.insert(filter, session, options));
        for topic in paths(&["a", "b", "", "$a"]) {
            router.find(&topic, &mut matches);
            let expected = (0..filters.len()).filter(|session| topic::covers(&filters[*session], &topic));
            assert!(matches.iter().map(|(session, _)| *session).eq(expected), "{topic}");
        }
        filters.iter().enumerate().for_each(|(session, filter)| router.remove(filter, session));
        assert!(router.is_empty());
    }
}
