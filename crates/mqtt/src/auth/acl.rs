//! Mosquitto's ACL file.
//!
//! `topic` rules apply to the preceding `user`, or to clients without a user name if there is none. `pattern`
//! rules apply to all clients, with `%u` for the user name and `%c` for the client id. A client's `topic` rules
//! decide before the patterns, and within each kind `deny` wins. What no rule allows is denied.

use std::borrow::Cow;
use std::collections::HashMap;

use crate::files::{self, split_word};
use crate::topic;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The names by which rules select a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) id: &'a str,
    pub(crate) user: Option<&'a str>,
}

#[derive(Debug, Default)]
pub(crate) struct Acl {
    anonymous: Vec<Rule>,
    users: HashMap<String, Vec<Rule>>,
    patterns: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    /// Empty for `deny`.
    grants: &'static [Access],
    filter: String,
}

impl Acl {
    /// Fails at any invalid line, because skipping a `deny` or a `user` would grant rights.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut acl = Self::default();
        let mut user = None;
        for (number, line) in files::lines(text) {
            line.and_then(|line| acl.add(line, &mut user))
                .map_err(|problem| format!("line {number}: {problem}"))?;
        }
        Ok(acl)
    }

    fn add(&mut self, line: &str, user: &mut Option<String>) -> Result<(), String> {
        match (split_word(line), &user) {
            (("user", ""), _) => return Err("`user` needs a name".to_owned()),
            (("user", name), _) => *user = Some(name.to_owned()),
            (("topic", rule), Some(user)) => {
                self.users.entry(user.clone()).or_default().push(Rule::parse(rule)?);
            }
            (("topic", rule), None) => self.anonymous.push(Rule::parse(rule)?),
            (("pattern", rule), _) => self.patterns.push(Rule::parse(rule)?),
            ((word, _), _) => return Err(format!("expected `user`, `topic` or `pattern`, not {word:?}")),
        }
        Ok(())
    }

    pub(crate) fn allows(&self, client: Client<'_>, access: Access, topic: &str) -> bool {
        self.decide(client, access, topic, topic::covers)
    }

    /// Returns whether the client may read any topic that a filter matches.
    pub(crate) fn allows_filter(&self, client: Client<'_>, filter: &str) -> bool {
        self.decide(client, Access::Read, filter, topic::overlaps)
    }

    fn decide(
        &self,
        client: Client<'_>,
        access: Access,
        subject: &str,
        applies: fn(&str, &str) -> bool,
    ) -> bool {
        let verdict = |rules: &mut dyn Iterator<Item = (&Rule, Cow<'_, str>)>| {
            let mut verdict = None;
            for (rule, filter) in rules {
                if rule.grants.is_empty() && topic::covers(&filter, subject) {
                    return Some(false);
                }
                if rule.grants.contains(&access) && applies(&filter, subject) {
                    verdict = Some(true);
                }
            }
            verdict
        };
        let own = client.user.map_or(Some(&self.anonymous), |user| self.users.get(user));
        if let Some(verdict) =
            verdict(&mut own.into_iter().flatten().map(|rule| (rule, rule.filter.as_str().into())))
        {
            return verdict;
        }
        !self.patterns.iter().any(|rule| rule.is_abused_by(client))
            && verdict(&mut self.patterns.iter().filter_map(|rule| Some((rule, rule.expand(client)?))))
                == Some(true)
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Self, String> {
        let (grants, filter): (&[_], _) = match split_word(text) {
            ("", _) => return Err("the rule needs a topic".to_owned()),
            (filter, "") => (&[Access::Read, Access::Write], filter),
            ("readwrite", filter) => (&[Access::Read, Access::Write], filter),
            ("read", filter) => (&[Access::Read], filter),
            ("write", filter) => (&[Access::Write], filter),
            ("deny", filter) => (&[], filter),
            (access, _) => return Err(format!("{access:?} is not `read`, `write`, `readwrite` or `deny`")),
        };
        if !topic::is_well_formed(filter) {
            return Err(format!(
                "{filter:?} is no topic filter: `+` must be a whole level, and `#` the last one"
            ));
        }
        Ok(Self { grants, filter: filter.to_owned() })
    }

    /// Returns whether a name of the client would add wildcards to this pattern.
    fn is_abused_by(&self, client: Client<'_>) -> bool {
        let abuses = |variable, name: &str| name.contains(['+', '#']) && self.filter.contains(variable);
        abuses("%c", client.id) || client.user.is_some_and(|user| abuses("%u", user))
    }

    /// Returns the pattern for a client, or `None` if it needs a user name that the client lacks.
    fn expand(&self, client: Client<'_>) -> Option<Cow<'_, str>> {
        let mut parts = self.filter.split('%');
        let mut filter = Cow::from(parts.next()?);
        for part in parts {
            let (value, rest) = match part.split_at_checked(1) {
                Some(("c", rest)) => (client.id, rest),
                Some(("u", rest)) => (client.user?, rest),
                _ => ("%", part),
            };
            filter.to_mut().extend([value, rest]);
        }
        Some(filter)
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Read, Write};
    use super::*;

    const FILE: &str = "\
topic read public/#
user ann smith
topic #
topic deny secret/#
user bob
topic write living room/lamp
pattern readwrite devices/%c/#
pattern read users/%u
pattern deny devices/+/key
";

    #[test]
    fn rules_apply_as_in_mosquitto() {
        let acl = Acl::parse(FILE).unwrap();
        for (id, user, access, topic, expected) in [
            ("c", None, Read, "public/a", true),
            ("c", None, Write, "public/a", false),
            ("c", Some("bob"), Read, "public/a", false),
            ("c", Some("ann smith"), Write, "any", true),
            ("c", Some("ann smith"), Read, "secret/a", false),
            ("c", Some("ann smith"), Read, "$SYS/a", false),
            ("c", Some("ann smith"), Read, "devices/c/key", true),
            ("c", Some("bob"), Write, "living room/lamp", true),
            ("c", Some("bob"), Read, "living room/lamp", false),
            ("c", None, Write, "devices/c/state", true),
            ("c", None, Write, "devices/c/key", false),
            ("c", None, Write, "devices/d/state", false),
            ("+", None, Write, "devices/d/state", false),
            ("d/x", None, Write, "devices/d/x/state", true),
            ("d/x", None, Write, "devices/d/y", false),
            ("d/x", Some("eve"), Read, "users/eve", true),
            ("%u", Some("d"), Write, "devices/d/state", false),
            ("c", Some("eve"), Read, "users/eve", true),
            ("c", None, Read, "users/", false),
        ] {
            assert_eq!(acl.allows(Client { id, user }, access, topic), expected, "{id} {user:?} {topic}");
        }
    }

    #[test]
    fn filter_is_refused_only_if_it_can_match_nothing_readable() {
        let acl = Acl::parse(FILE).unwrap();
        let allows = |user, filter| acl.allows_filter(Client { id: "c", user }, filter);
        assert!(allows(None, "#") && allows(None, "+/a") && allows(Some("ann smith"), "#"));
        assert!(!allows(None, "private/#") && !allows(Some("ann smith"), "secret/+"));
    }

    #[test]
    fn invalid_line_is_named() {
        for line in ["topic", "user", "topic reed a", "topic read a#", "allow all"] {
            assert!(Acl::parse(&format!("\n{line}")).unwrap_err().starts_with("line 2: "), "{line}");
        }
    }
}
