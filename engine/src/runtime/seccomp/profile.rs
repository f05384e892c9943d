//! Turns the default profile and Docker's JSON profiles into a [`Policy`].

use serde::Deserialize;

use super::ProfileError;
use super::assemble::{Calls, Comparison, Policy, Rule, Test, verdict};
use super::table::{Abi, Permission, SYSCALLS, find};
use crate::config::capability::capability_bit;

/// The ABI that this executable is built for.
#[cfg(target_arch = "x86_64")]
const NATIVE: Abi = Abi::X86_64;
#[cfg(target_arch = "aarch64")]
const NATIVE: Abi = Abi::Aarch64;

/// Also allowed: the CPU's 32-bit programs, as in Docker's profile. Images for the Raspberry Pi are often built for 32-bit ARM.
#[cfg(target_arch = "x86_64")]
const COMPATIBLE: &[Abi] = &[Abi::I386];
#[cfg(target_arch = "aarch64")]
const COMPATIBLE: &[Abi] = &[Abi::Arm];

/// CLONE_NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET.
const NEW_NAMESPACES: u64 = 0x7e02_0000;

/// PER_LINUX, PER_LINUX32, both with UNAME26, and the query value.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// The part of an `int` argument that the kernel uses.
const INT: Comparison = Comparison::Masked(0xffff_ffff);

/// Each call of a group gets a copy of the group's rules, so their number can be the square of a profile's length. Docker's profile comes to
/// about a thousand.
const MAX_RULES: usize = 1 << 16;

/// The default profile for a container with these capabilities.
pub(super) fn default_policy(capabilities: u64) -> Policy {
    let calls = |abi: Abi| {
        let rules = |permission| rules(permission, capabilities);
        SYSCALLS.iter().filter_map(|call| Some((call.number(abi)?, rules(call.permission)?))).collect()
    };
    let abis = [NATIVE].iter().chain(COMPATIBLE).map(|abi| (*abi, calls(*abi))).collect();
    Policy { default: verdict::errno(libc::EPERM), unknown_is_missing: true, abis }
}

/// Also allows a new user namespace by unshare(2), without other namespaces. Its capabilities open no further call.
pub(super) fn with_user_switch(mut policy: Policy) -> Policy {
    let alone = Test { index: 0, comparison: Comparison::Equal, value: libc::CLONE_NEWUSER as u64 };
    for (abi, calls) in &mut policy.abis {
        if let Some(number) = find("unshare").and_then(|call| call.number(*abi)) {
            calls.entry(number).or_default().push(Rule { tests: vec![alone], verdict: verdict::ALLOW });
        }
    }
    policy
}

/// Reports the calls that set the owner of a file.
pub(super) fn owner_policy() -> Policy {
    let numbers = ["chown", "fchown", "lchown", "fchownat"].into_iter().filter_map(|name| find(name)?.number(NATIVE));
    let calls = numbers.map(|number| (number, vec![Rule { tests: Vec::new(), verdict: verdict::NOTIFY }]));

    let mut abis = vec![(NATIVE, calls.collect())];
    abis.extend(COMPATIBLE.iter().map(|abi| (*abi, Calls::new())));
    Policy { default: verdict::ALLOW, unknown_is_missing: false, abis }
}

/// Reports the calls that set a process's ids. Those that set its groups, or give a file to another id, succeed without an effect.
pub(super) fn user_switch_policy() -> Policy {
    let always = |verdict| Rule { tests: Vec::new(), verdict };
    let mut calls = Calls::new();
    let mut add = |name: &str, rules: Vec<Rule>| {
        if let Some(number) = find(name).and_then(|call| call.number(NATIVE)) {
            calls.insert(number, rules);
        }
    };
    for name in ["setuid", "setreuid", "setresuid", "setgid", "setregid", "setresgid"] {
        add(name, vec![always(verdict::NOTIFY)]);
    }
    add("setgroups", vec![always(verdict::errno(0))]);
    for (name, index) in [("chown", 1), ("fchown", 1), ("lchown", 1), ("fchownat", 2)] {
        let is = |index, id: u32| Test { index, comparison: INT, value: id.into() };
        // Root, and the value for "unchanged".
        let possible = [(0, 0), (0, u32::MAX), (u32::MAX, 0), (u32::MAX, u32::MAX)];
        let allowed = |(uid, gid)| Rule { tests: vec![is(index, uid), is(index + 1, gid)], verdict: verdict::ALLOW };
        let mut rules = possible.map(allowed).to_vec();
        rules.push(always(verdict::errno(0)));
        add(name, rules);
    }
    let mut abis = vec![(NATIVE, calls)];
    abis.extend(COMPATIBLE.iter().map(|abi| (*abi, Calls::new())));
    Policy { default: verdict::ALLOW, unknown_is_missing: false, abis }
}

/// The rules of one call; `None`: the default.
fn rules(permission: Permission, capabilities: u64) -> Option<Vec<Rule>> {
    let holds = |name: &str| capability_bit(name).is_some_and(|bit| capabilities & bit != 0);
    let rule = |tests: &[Test], verdict| Rule { tests: tests.to_vec(), verdict };
    let test = |comparison, value| Test { index: 0, comparison, value };
    let allowed = rule(&[], verdict::ALLOW);
    let refused = verdict::errno(libc::EPERM);
    match permission {
        Permission::Always => Some(vec![allowed]),
        Permission::Never => None,
        Permission::With(names) => names.iter().any(|name| holds(name)).then(|| vec![allowed]),
        Permission::Socket => {
            let families = [libc::AF_ALG, libc::AF_VSOCK].map(|family| rule(&[test(INT, family as u64)], refused));
            Some(families.into_iter().chain([allowed]).collect())
        }
        Permission::Personality => {
            Some(PERSONALITIES.iter().map(|value| rule(&[test(INT, *value)], verdict::ALLOW)).collect())
        }
        Permission::Fork if holds("SYS_ADMIN") => Some(vec![allowed]),
        Permission::Fork => Some(vec![rule(&[test(Comparison::Masked(NEW_NAMESPACES), 0)], verdict::ALLOW)]),
        Permission::Fork3 if holds("SYS_ADMIN") => Some(vec![allowed]),
        Permission::Fork3 => Some(vec![rule(&[], verdict::errno(libc::ENOSYS))]),
    }
}

/// Docker's JSON format.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<i32>,
    #[serde(default)]
    architectures: Option<Vec<String>>,
    #[serde(default)]
    arch_map: Option<Vec<ArchMap>>,
    #[serde(default)]
    syscalls: Option<Vec<Group>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMap {
    architecture: String,
    #[serde(default)]
    sub_architectures: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    #[serde(default)]
    names: Option<Vec<String>>,
    #[serde(default)]
    name: Option<String>,
    action: String,
    errno_ret: Option<i32>,
    #[serde(default)]
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: Option<Condition>,
    #[serde(default)]
    excludes: Option<Condition>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(default)]
    caps: Option<Vec<String>>,
    #[serde(default)]
    arches: Option<Vec<String>>,
    #[serde(default)]
    min_kernel: Option<String>,
}

/// A profile's text as a policy for a container with these capabilities on this kernel.
pub(super) fn custom_policy(text: &str, capabilities: u64) -> Result<Policy, ProfileError> {
    let profile: Profile = serde_json::from_slice(text.as_bytes())?;
    let default = action(&profile.default_action, profile.default_errno_ret)?;
    let mut abis: Vec<(Abi, Calls)> = abis(&profile).into_iter().map(|abi| (abi, Calls::new())).collect();
    let mut count = 0;
    for group in profile.syscalls.iter().flatten() {
        let met = group.includes.as_ref().is_none_or(|condition| condition.holds(capabilities, true));
        let barred = group.excludes.as_ref().is_some_and(|condition| condition.holds(capabilities, false));
        if !met || barred {
            continue;
        }
        let verdict = action(&group.action, group.errno_ret)?;
        let tests = group.args.iter().flatten().map(Argument::test).collect::<Result<Vec<_>, _>>()?;
        // A rule that equals the default is dropped and hides no others (libseccomp refuses it, so runc drops it, too). The call still
        // counts as known to the profile.
        let alternatives = if verdict == default { Vec::new() } else { alternatives(tests) };
        let rules: Vec<_> = alternatives.into_iter().map(|tests| Rule { tests, verdict }).collect();
        // Calls that this ABI lacks are skipped; profiles list calls of all CPUs.
        for call in group.names.iter().flatten().chain(&group.name).filter_map(|name| find(name)) {
            for (abi, calls) in &mut abis {
                if let Some(number) = call.number(*abi) {
                    count += rules.len();
                    if count > MAX_RULES {
                        return Err(ProfileError::Rules { limit: MAX_RULES });
                    }
                    calls.entry(number).or_default().extend(rules.iter().cloned());
                }
            }
        }
    }
    // Unconditional rules come first, regardless of their order (libseccomp).
    for (_, calls) in &mut abis {
        calls.values_mut().for_each(|rules| rules.sort_by_key(|rule| !rule.tests.is_empty()));
    }
    let refuses = !matches!(default, verdict::ALLOW | verdict::LOG);
    Ok(Policy { default, unknown_is_missing: refuses, abis })
}

/// Splits the conditions of a rule into alternatives, one of which must hold. Conditions on different arguments are combined with "and";
/// if two are on the same argument, all are alternatives (runc's `matchCall`): "the flag is 1" and "the flag is 2" cannot both hold.
fn alternatives(tests: Vec<Test>) -> Vec<Vec<Test>> {
    let repeated = tests.iter().enumerate().any(|(at, test)| tests[..at].iter().any(|other| other.index == test.index));
    if repeated { tests.into_iter().map(|test| vec![test]).collect() } else { vec![tests] }
}

/// The ABIs that the profile lists beside the native one.
fn abis(profile: &Profile) -> Vec<Abi> {
    let name = |abi: Abi| match abi {
        Abi::X86_64 => "SCMP_ARCH_X86_64",
        Abi::I386 => "SCMP_ARCH_X86",
        Abi::Aarch64 => "SCMP_ARCH_AARCH64",
        Abi::Arm => "SCMP_ARCH_ARM",
    };
    let mapped = profile.arch_map.iter().flatten().filter(|map| map.architecture == name(NATIVE));
    let named: Vec<&String> = mapped
        .flat_map(|map| map.sub_architectures.iter().flatten())
        .chain(profile.architectures.iter().flatten())
        .collect();
    let more = COMPATIBLE.iter().filter(|abi| named.iter().any(|named| *named == name(**abi)));
    std::iter::once(&NATIVE).chain(more).copied().collect()
}

impl Condition {
    /// `all`: everything listed must hold (includes); else anything (excludes).
    fn holds(&self, capabilities: u64, all: bool) -> bool {
        let held = |name: &String| capability_bit(name).is_some_and(|bit| capabilities & bit != 0);
        let arch = if NATIVE == Abi::Aarch64 { "arm64" } else { "amd64" };
        let mut answers: Vec<bool> = self.caps.iter().flatten().map(held).collect();
        if let Some(arches) = self.arches.as_ref().filter(|arches| !arches.is_empty()) {
            answers.push(arches.iter().any(|name| name == arch));
        }
        if let Some(wanted) = &self.min_kernel {
            answers.push(kernel_is_at_least(wanted));
        }
        if all { answers.iter().all(|answer| *answer) } else { answers.iter().any(|answer| *answer) }
    }
}

fn kernel_is_at_least(wanted: &str) -> bool {
    let version = |text: &str| {
        let mut numbers =
            text.split(|letter: char| !letter.is_ascii_digit()).map_while(|word| word.parse::<u32>().ok());
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    };
    nix::sys::utsname::uname().is_ok_and(|name| version(&name.release().to_string_lossy()) >= version(wanted))
}

impl Argument {
    fn test(&self) -> Result<Test, ProfileError> {
        let (comparison, value) = match self.op.as_str() {
            "SCMP_CMP_EQ" => (Comparison::Equal, self.value),
            "SCMP_CMP_NE" => (Comparison::NotEqual, self.value),
            "SCMP_CMP_LT" => (Comparison::Less, self.value),
            "SCMP_CMP_LE" => (Comparison::LessOrEqual, self.value),
            "SCMP_CMP_GT" => (Comparison::Greater, self.value),
            "SCMP_CMP_GE" => (Comparison::GreaterOrEqual, self.value),
            "SCMP_CMP_MASKED_EQ" => (Comparison::Masked(self.value), self.value_two),
            other => return Err(ProfileError::Word { what: "comparison", word: other.to_owned() }),
        };
        if self.index > 5 {
            return Err(ProfileError::Word { what: "argument", word: self.index.to_string() });
        }
        Ok(Test { index: self.index, comparison, value })
    }
}

fn action(name: &str, value: Option<i32>) -> Result<u32, ProfileError> {
    Ok(match name {
        "SCMP_ACT_ALLOW" => verdict::ALLOW,
        "SCMP_ACT_LOG" => verdict::LOG,
        "SCMP_ACT_ERRNO" => verdict::errno(value.unwrap_or(libc::EPERM)),
        "SCMP_ACT_TRACE" => verdict::TRACE | (value.unwrap_or(libc::EPERM) as u32 & 0xffff),
        "SCMP_ACT_TRAP" => verdict::TRAP,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => verdict::KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => verdict::KILL_PROCESS,
        other => return Err(ProfileError::Word { what: "action", word: other.to_owned() }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What orch needs beside the calls that every container has. docs/ci.md lists them.
    const CALLS_OF_ORCH: &str = "chroot clone clone3 fsconfig fsmount fsopen mount mount_setattr move_mount open_tree pidfd_getfd \
                                 pivot_root setdomainname sethostname setns umount2 unshare";

    #[test]
    fn profile_for_ci_jobs_is_the_default_and_the_calls_of_orch() {
        let mut expected = default_policy(0);
        for (abi, calls) in &mut expected.abis {
            for number in CALLS_OF_ORCH.split(' ').filter_map(|name| find(name).unwrap().number(*abi)) {
                calls.insert(number, vec![Rule { tests: Vec::new(), verdict: verdict::ALLOW }]);
            }
        }
        let found = custom_policy(include_str!("../../../../examples/ci/seccomp.json"), 0).unwrap();
        assert_eq!((found.default, found.abis.len()), (expected.default, expected.abis.len()));
        for ((abi, found), (_, expected)) in found.abis.iter().zip(&expected.abis) {
            let is_unconditional = |rules: &Vec<Rule>| rules[0].tests.is_empty() && rules[0].verdict == verdict::ALLOW;
            for call in SYSCALLS {
                let Some(number) = call.number(*abi) else { continue };
                assert_eq!(
                    found.get(&number).map(is_unconditional),
                    expected.get(&number).map(is_unconditional),
                    "{}",
                    call.name
                );
            }
        }
        let manual = include_str!("../../../../docs/ci.md");
        for name in CALLS_OF_ORCH.split(' ') {
            assert!(manual.contains(&format!("`{name}`")), "docs/ci.md lacks {name}");
        }
    }
}
