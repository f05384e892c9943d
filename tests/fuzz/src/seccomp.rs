//! Seccomp profiles: the compiled program runs in an interpreter, and no filter is installed.

use orch_engine::seccomp::custom_filter;
use serde_json::Value;

use crate::input::texts;

/// AUDIT_ARCH_* of this machine, and its number of read(2).
const NATIVE: (u32, u32) = if cfg!(target_arch = "aarch64") { (0xc000_00b7, 63) } else { (0xc000_003e, 0) };
/// BPF_MAXINSNS of linux/bpf_common.h.
const MAX_INSTRUCTIONS: usize = 4096;
/// The size of `struct seccomp_data`.
const DATA_BYTES: u32 = 64;
/// SECCOMP_RET_KILL_PROCESS.
const KILL: u32 = 0x8000_0000;

/// `struct sock_filter`: code, distance if true, distance if false, constant.
type Instruction = (u16, usize, usize, u32);

/// The instructions, after the checks that the kernel makes.
fn verified(bytes: &[u8]) -> Vec<Instruction> {
    let (instructions, rest) = bytes.as_chunks::<8>();
    assert!(rest.is_empty() && (1..=MAX_INSTRUCTIONS).contains(&instructions.len()));
    let decode = |(at, &[a, b, then, otherwise, c, d, e, f]): (usize, &[u8; 8])| {
        let (code, constant) = (u16::from_ne_bytes([a, b]), u32::from_ne_bytes([c, d, e, f]));
        let following = instructions.len() - at - 1;
        let is_valid = match code {
            0x06 => true,
            0x20 => following > 0 && constant < DATA_BYTES && constant % 4 == 0,
            0x54 => following > 0,
            0x05 => (constant as usize) < following,
            0x15 | 0x25 | 0x35 => usize::from(then.max(otherwise)) < following,
            _ => false,
        };
        assert!(is_valid, "the kernel refuses instruction {at}");
        (code, then.into(), otherwise.into(), constant)
    };
    instructions.iter().enumerate().map(decode).collect()
}

/// The program's answer to read(2) with these arguments.
fn verdict(program: &[Instruction], architecture: u32, arguments: [u64; 6]) -> u32 {
    let mut words = vec![NATIVE.1, architecture, 0, 0];
    words.extend(arguments.iter().flat_map(|argument| [*argument as u32, (argument >> 32) as u32]));
    let (mut at, mut value) = (0, 0);
    loop {
        let (code, then, otherwise, constant) = program[at];
        let jump = |holds| if holds { then } else { otherwise };
        at += 1;
        match code {
            0x20 => value = words[constant as usize / 4],
            0x54 => value &= constant,
            0x05 => at += constant as usize,
            0x15 => at += jump(value == constant),
            0x25 => at += jump(value > constant),
            0x35 => at += jump(value >= constant),
            _ => return constant,
        }
    }
}

/// The value of linux/seccomp.h for an action, without its data.
fn action(name: &Value) -> u32 {
    match name.as_str().and_then(|name| name.strip_prefix("SCMP_ACT_")) {
        Some("ALLOW") => 0x7fff_0000,
        Some("LOG") => 0x7ffc_0000,
        Some("TRACE") => 0x7ff0_0000,
        Some("ERRNO") => 0x0005_0000,
        Some("TRAP") => 0x0003_0000,
        Some("KILL_PROCESS") => KILL,
        _ => 0,
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Whether a rule applies: all its conditions hold, or any, if two are on the same argument.
fn applies(rule: &Value, arguments: [u64; 6]) -> bool {
    let tests = list(&rule["args"]);
    let holds = |test: &Value| {
        let (argument, value) = (arguments[number(&test["index"]) as usize], number(&test["value"]));
        match test["op"].as_str().and_then(|name| name.strip_prefix("SCMP_CMP_")) {
            Some("EQ") => argument == value,
            Some("NE") => argument != value,
            Some("LT") => argument < value,
            Some("LE") => argument <= value,
            Some("GT") => argument > value,
            Some("GE") => argument >= value,
            _ => argument & value == number(&test["valueTwo"]),
        }
    };
    let repeats = (0..tests.len()).any(|at| tests[..at].iter().any(|other| other["index"] == tests[at]["index"]));
    if repeats { tests.iter().any(holds) } else { tests.iter().all(holds) }
}

/// The kernel would accept the program. It kills foreign architectures, and answers read(2) as the profile says.
pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    // With CAP_CHOWN only.
    let Ok(program) = custom_filter(text, 1) else { return false };
    let program = verified(&program);
    assert_eq!(verdict(&program, 0, [0; 6]), KILL, "another architecture");

    // Serde also takes a list for a structure. The model here reads only objects, and no rule that depends on the host.
    let Ok(profile @ Value::Object(_)) = serde_json::from_str(text) else { return true };
    let rules = list(&profile["syscalls"]);
    let is_for_read = |rule: &&Value| rule["name"] == "read" || list(&rule["names"]).iter().any(|name| name == "read");
    let for_read: Vec<_> = rules.iter().filter(is_for_read).collect();
    let tests = || for_read.iter().flat_map(|rule| list(&rule["args"]));
    let depends = for_read.iter().any(|rule| !rule["includes"].is_null() || !rule["excludes"].is_null());
    if depends || !rules.iter().chain(tests()).all(Value::is_object) {
        return true;
    }
    let default = action(&profile["defaultAction"]);
    let mut arguments = [0; 6];
    // Each condition at its edge, in both halves of the argument.
    for test in tests().take(12) {
        for step in [1, u64::MAX, 1 << 32, u64::MAX << 32, 0] {
            let edge = test.get("valueTwo").unwrap_or(&test["value"]);
            arguments[number(&test["index"]) as usize] = number(edge).wrapping_add(step);
            let matching = for_read.iter().filter(|rule| applies(rule, arguments));
            let actions: Vec<_> = matching.map(|rule| action(&rule["action"])).collect();
            let found = verdict(&program, NATIVE.0, arguments);
            let is_default = actions.iter().all(|action| *action == default);
            let is_right =
                if is_default { found >> 16 == default >> 16 } else { actions.contains(&(found >> 16 << 16)) };
            assert!(is_right, "{found:#x} for {arguments:x?}");
        }
    }
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"defaultAction":"SCMP_ACT_ERRNO","defaultErrnoRet":38,"architectures":["SCMP_ARCH_X86","SCMP_ARCH_ARM"],"syscalls":[
{"names":["write","read","clone3"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":4294967298,"op":"SCMP_CMP_GE"},
{"index":1,"value":7,"op":"SCMP_CMP_LT"},{"index":5,"value":255,"valueTwo":9,"op":"SCMP_CMP_MASKED_EQ"}]},
{"name":"read","action":"SCMP_ACT_TRAP","args":[{"index":2,"value":1,"op":"SCMP_CMP_EQ"},{"index":2,"value":9,"op":"SCMP_CMP_GT"}]}]}"#,
        r#"{"defaultAction":"SCMP_ACT_LOG","archMap":[{"architecture":"SCMP_ARCH_X86_64","subArchitectures":["SCMP_ARCH_X86"]}],"syscalls":[
{"name":"mount","action":"SCMP_ACT_KILL","includes":{"caps":["CAP_CHOWN"],"minKernel":"4.8"},"excludes":{"arches":["s390"]}},
{"name":"open","action":"SCMP_ACT_TRACE","errnoRet":5},{"names":["read"],"action":"SCMP_ACT_KILL_PROCESS",
"args":[{"index":3,"value":0,"op":"SCMP_CMP_NE"},{"index":4,"value":8589934592,"op":"SCMP_CMP_LE"}]}]}"#,
    ])
}
