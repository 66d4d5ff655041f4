//! Compares the members' access settings and keys, and reports their certificates.
//!
//! Each node checks only the requests that it receives itself, so the weakest one decides what a stranger can do. A difference that
//! a rotation or a rollout passes through is only a note.

use std::collections::{BTreeMap, BTreeSet};

use violet_stats::AccessKeyUsage;

use super::warnings::Rule;
use super::{Health, sentence};

/// The most settings, keys or warnings that are kept of one report.
const ENTRIES_MAX: usize = 16;
const ROLES: [&str; 4] = ["cluster", "client", "read-only", "backup"];

/// One member's report.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Access {
    settings: BTreeMap<String, String>,
    keys: Vec<AccessKeyUsage>,
    warnings: Vec<String>,
    /// Whether the certificates are valid now, and what is or soon will be wrong with them.
    certificate: Option<(bool, String)>,
    reload_error: Option<String>,
}

impl Access {
    pub(super) fn of(access: &violet_stats::Access) -> Self {
        let key = |key: &AccessKeyUsage| AccessKeyUsage {
            role: sentence(&key.role),
            id: sentence(&key.id),
            ..*key
        };
        let settings = access.settings.iter().take(ENTRIES_MAX);
        Self {
            settings: settings.map(|(name, value)| (sentence(name), sentence(value))).collect(),
            keys: access.keys.iter().take(ENTRIES_MAX).map(key).collect(),
            warnings: access.warnings.iter().take(ENTRIES_MAX).map(|it| sentence(it)).collect(),
            certificate: access
                .certificate
                .as_ref()
                .and_then(|it| Some((it.valid, sentence(it.problem.as_ref()?)))),
            reload_error: access.reload_error.as_deref().map(sentence),
        }
    }

    fn ids(&self, role: &str) -> BTreeSet<&str> {
        self.keys.iter().filter(|key| key.role == role).map(|key| key.id.as_str()).collect()
    }

    /// The settings that restrict access, and whether this member has each; `None` if a setting does not apply.
    fn locks(&self) -> [(&'static str, Option<bool>); 4] {
        let differs = |name: &str, open: &str| self.settings.get(name).map(|value| value != open);
        let has_key = !self.ids("client").is_empty();
        // With a client key, `allow-clients` and `admin-commands` are not needed to keep strangers out.
        let unless_keyed = |lock: Option<bool>| lock.filter(|_| !has_key);
        [
            ("client-key-file", Some(has_key)),
            ("allow-clients", unless_keyed(differs("allow-clients", "off"))),
            ("admin-commands=key", unless_keyed(differs("admin-commands", "open"))),
            ("memcached-auth-file", differs("memcached", "open")),
        ]
    }
}

impl Health {
    pub(super) fn access_faults(&self) -> [Rule; 4] {
        let locks = self.accesses().flat_map(Access::locks);
        let locks: BTreeSet<_> = locks.filter_map(|(name, is_set)| is_set?.then_some(name)).collect();
        let open = self.with_access(|access| {
            let lacking = access
                .locks()
                .into_iter()
                .find(|(name, is_set)| *is_set == Some(false) && locks.contains(name));
            Some(format!(" (no {})", lacking?.0))
        });
        let client_keys = self.accesses().map(|access| access.ids("client")).filter(|ids| !ids.is_empty());
        let shares_none = client_keys.reduce(|all, one| &all & &one).is_some_and(|shared| shared.is_empty());
        [
            (
                "open-member",
                "members that lack the access control of the others",
                open,
                "Strangers reach all data through them. Give all nodes the same access settings, and restart these.",
            ),
            (
                "key-mismatch",
                "no client key works on all members",
                shares_none.then(|| self.describe_keys("client")),
                "Give all nodes the same client-key-file. During a rotation, put the other key in accepted-client-key-file.",
            ),
            (
                "certificate",
                "invalid certificates on",
                self.certificates(false),
                "Renew the file. The node reloads it, but under systemd it needs a restart.",
            ),
            (
                "reload-failed",
                "changed TLS or auth files are not fully in force on",
                self.with_access(|access| Some(format!(" ({})", access.reload_error.as_ref()?))),
                "Correct the file, or finish the renewal.",
            ),
        ]
    }

    /// What an operator should know about access control, although it is no problem yet.
    #[must_use]
    pub fn access_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for role in ROLES {
            let sets: BTreeSet<_> = self.accesses().map(|access| access.ids(role)).collect();
            if sets.iter().any(|ids| 1 < ids.len()) {
                notes.push(format!(
                    "a rotation of the {role} key is in progress: {}",
                    self.describe_keys(role)
                ));
            } else if 1 < sets.len() {
                notes.push(format!("the members' {role} keys differ: {}", self.describe_keys(role)));
            }
        }
        for name in BTreeSet::from_iter(self.accesses().flat_map(|access| access.settings.keys())) {
            let values: BTreeSet<_> =
                self.accesses().filter_map(|access| access.settings.get(name)).collect();
            let place = |value: &&String| {
                format!("{value} on {}", self.those(|it| it.settings.get(name) == Some(value)))
            };
            if 1 < values.len() {
                notes.push(format!(
                    "the access setting {name} differs: {}",
                    Vec::from_iter(values.iter().map(place)).join("; ")
                ));
            }
        }
        for warning in BTreeSet::from_iter(self.accesses().flat_map(|access| &access.warnings)) {
            notes.push(format!("on {}: {warning}", self.those(|access| access.warnings.contains(warning))));
        }
        notes.extend(self.certificates(true).map(|members| format!("renew the certificates on {members}")));
        notes
    }

    /// Describes each key of a role: its request count and the members that accept it.
    fn describe_keys(&self, role: &str) -> String {
        let mut uses = BTreeMap::<&str, u64>::new();
        for key in self.accesses().flat_map(|access| &access.keys).filter(|key| key.role == role) {
            let sum = uses.entry(&key.id).or_default();
            *sum = sum.saturating_add(key.requests);
        }
        let describe = |(id, requests)| {
            let is_second = |access: &Access| {
                access.keys.iter().filter(|key| key.role == role).skip(1).any(|key| key.id == id)
            };
            let rank = if self.accesses().any(is_second) { ", in an accepted- setting" } else { "" };
            format!(
                "{id} ({requests} requests{rank}) is accepted on {}",
                self.those(|access| access.ids(role).contains(id))
            )
        };
        Vec::from_iter(uses.into_iter().map(describe)).join("; ")
    }

    fn certificates(&self, are_valid: bool) -> Option<String> {
        self.with_access(|access| {
            let (is_valid, problem) = access.certificate.as_ref()?;
            (*is_valid == are_valid).then(|| format!(" ({problem})"))
        })
    }

    fn accesses(&self) -> impl Iterator<Item = &Access> {
        self.reports.values().filter_map(|report| report.access.as_ref())
    }

    /// Lists the members for whose access report `detail` returns a text; `None` if there are none.
    fn with_access(&self, detail: impl Fn(&Access) -> Option<String>) -> Option<String> {
        self.affected(|report| detail(report.access.as_ref()?))
    }

    fn those(&self, applies: impl Fn(&Access) -> bool) -> String {
        self.with_access(|access| applies(access).then(String::new)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Traffic;
    use serde_json::{Value, json};
    use violet_stats::Stats;

    fn node(keys: &[&str], settings: &Value) -> Value {
        let keys = Vec::from_iter(keys.iter().map(|id| json!({ "role": "client", "id": id, "requests": 2 })));
        json!({ "settings": settings, "keys": keys })
    }

    fn verdict(nodes: [Value; 2]) -> String {
        let stats = nodes.map(|access| json!({ "memory": { "keys": 0 }, "access": access }).to_string());
        let stats = stats.map(|text| Stats::parse(&text).unwrap());
        let answers = (1..).map(|port| ([10, 0, 0, 1], port).into()).zip(&stats);
        let health = Health::parse(&[], answers, |_, _| Traffic::default());
        let problems = health.warnings().into_iter().map(|it| format!("[{}] {}", it.name, it.text));
        Vec::from_iter(problems.chain(health.access_notes())).join(" | ").replace("10.0.0.1:", "n") + "\n"
    }

    #[test]
    fn an_open_member_is_a_problem_and_a_rotation_is_a_note() {
        let keyed = |keys: &[&str]| node(keys, &json!({}));
        let differing =
            |keys: &[&str], name: &str, values: [&str; 2]| values.map(|it| node(keys, &json!({ name: it })));
        let dated =
            |valid: bool| json!({ "settings": {}, "certificate": { "valid": valid, "problem": "dates" } });
        let verdicts = [
            [keyed(&["a"]), keyed(&[])],
            [keyed(&["a"]), keyed(&["b"])],
            [keyed(&["a"]), keyed(&["b", "a"])],
            differing(&[], "allow-clients", ["1234", "off"]),
            differing(&[], "admin-commands", ["open", "key"]),
            differing(&[], "memcached", ["login", "open"]),
            differing(&["a"], "client-encryption", ["accept", "require"]),
            [dated(true), dated(false)],
            [json!({ "settings": {}, "warnings": ["weak"], "reload_error": "half" }), Value::Null],
        ];
        assert_eq!([verdict([keyed(&["a"]), keyed(&["a"])]), verdict([keyed(&[]), Value::Null])], ["\n"; 2]);
        expect_test::expect![[r#"
            [open-member] members that lack the access control of the others: n2 (no client-key-file) | the members' client keys differ: a (2 requests) is accepted on n1
            [key-mismatch] no client key works on all members: a (2 requests) is accepted on n1; b (2 requests) is accepted on n2 | the members' client keys differ: a (2 requests) is accepted on n1; b (2 requests) is accepted on n2
            a rotation of the client key is in progress: a (4 requests, in an accepted- setting) is accepted on n1, n2; b (2 requests) is accepted on n2
            [open-member] members that lack the access control of the others: n2 (no allow-clients) | the access setting allow-clients differs: 1234 on n1; off on n2
            [open-member] members that lack the access control of the others: n1 (no admin-commands=key) | the access setting admin-commands differs: key on n2; open on n1
            [open-member] members that lack the access control of the others: n2 (no memcached-auth-file) | the access setting memcached differs: login on n1; open on n2
            the access setting client-encryption differs: accept on n1; require on n2
            [certificate] invalid certificates on: n2 (dates) | renew the certificates on n1 (dates)
            [reload-failed] changed TLS or auth files are not fully in force on: n1 (half) | on n1: weak
        "#]].assert_eq(&verdicts.map(verdict).concat());
    }
}
