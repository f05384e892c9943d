//! Which host names of its file a copy keeps. All others move below `.localhost`.

use std::collections::{BTreeMap, BTreeSet};

use super::CopyOf;
use crate::extension::ingress::host;

/// The host names of the stacks that an agent knows, by stack. A stack may be down.
pub type KnownHosts = BTreeMap<String, BTreeSet<String>>;

impl CopyOf {
    /// Whether the copy serves a host name of its file as it is written. `has_profile`: the original may not have started that service.
    pub(crate) fn keeps_host(&self, name: &str, has_profile: bool, known: &KnownHosts) -> bool {
        let stack = self.stack();
        if known.get(&stack).is_some_and(|own| own.contains(name)) {
            return true;
        }

        let mut of_others = known.iter().filter(|(other, _)| **other != stack).flat_map(|(_, hosts)| hosts);
        if of_others.any(|taken| host::overlap(taken, name)) {
            return false;
        }

        // An original that is unknown here, or has no route yet, may have any name but one that is made for this copy.
        let knows_original = known.get(&self.original).is_some_and(|hosts| !hosts.is_empty());
        knows_original && !has_profile || self.is_named_in(name)
    }

    /// Whether a host name has the copy's name as whole words, as `staging.example.com` and `shop-pr-12.example.com` do.
    fn is_named_in(&self, name: &str) -> bool {
        let words = |text: &str| format!("-{}-", text.replace('.', "-"));
        // The last two labels are the domain, which the original has too.
        let below_domain = name.rsplitn(3, '.').nth(2).unwrap_or_default();
        words(below_domain).contains(&words(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeps(copy: &str, name: &str, known: &[(&str, &str)]) -> bool {
        let mut hosts = KnownHosts::new();
        for (stack, host) in known {
            hosts.entry((*stack).to_owned()).or_default().insert((*host).to_owned());
        }
        CopyOf { original: "shop".to_owned(), name: copy.to_owned() }.keeps_host(name, false, &hosts)
    }

    #[test]
    fn copy_keeps_a_name_that_no_other_stack_has() {
        let known = [("shop", "shop.example.com"), ("shop", "*.shop.test"), ("shop-fix", "fix.example.com")];
        assert!(keeps("staging", "preview.example.com", &known));
        for taken in ["shop.example.com", "*.example.com", "staging.shop.test", "fix.example.com"] {
            assert!(!keeps("staging", taken, &known), "{taken}");
        }
    }

    #[test]
    fn copy_keeps_its_name_beside_a_later_wildcard() {
        assert!(keeps("staging", "a.example.com", &[("shop", "*.example.com"), ("shop-staging", "a.example.com")]));
    }

    #[test]
    fn without_an_original_only_a_name_for_the_copy_stays() {
        assert!(keeps("staging", "staging.shop.example.com", &[]));
        assert!(keeps("pr-12", "shop-pr-12.example.com", &[]));
        assert!(!keeps("pr-1", "shop-pr-12.example.com", &[]));
        assert!(!keeps("staging", "shop.example.com", &[("wiki", "wiki.example.com")]));
        assert!(!keeps("test", "shop.test", &[]));
        assert!(!keeps("example", "shop.example.com", &[]));
    }
}
