//! Estimates the memory of a compilation, so that one that cannot fit is refused before it starts. Otherwise it would
//! run for minutes, and the kernel might then kill the gateway instead of the compiler.

use tidegate_base::process::machine::MemoryLimit;
use wasmtime::wasmparser::{Parser, Payload};

/// The compiler's peak memory per byte of code. The JavaScript, Python and jco interpreters need 43 to 62 bytes.
const MEMORY_PER_CODE_BYTE: u64 = 40;
/// The share of the machine's memory that the gateway and the system leave to the compiler.
const MACHINE_PERCENT: u64 = 60;
const MIB: u64 = 1 << 20;

/// Fails if compiling `wasm` is expected to exceed `plugins.compile_bytes` or the machine's memory.
pub(super) fn check_compile_memory(
    wasm: &[u8],
    compile_bytes: u64,
    available: Option<MemoryLimit>,
) -> Result<(), String> {
    let needed = code_bytes(wasm).saturating_mul(MEMORY_PER_CODE_BYTE);
    let limit = match available {
        Some(limit) if needed > limit.bytes / 100 * MACHINE_PERCENT => {
            format!("which is too much for {}", describe_limit(limit))
        }
        _ if needed > compile_bytes => format!("but the limit is {} MiB (plugins.compile_bytes)", compile_bytes / MIB),
        _ => return Ok(()),
    };
    Err(format!("compiling it needs about {} MiB of memory, {limit}", needed / MIB))
}

/// Says where the limit is set, so that nobody buys memory that a cgroup would not let the gateway use.
pub(super) fn describe_limit(limit: MemoryLimit) -> String {
    let mebibytes = limit.bytes / MIB;
    if limit.is_from_cgroup {
        format!("the {mebibytes} MiB that the gateway may use (MemoryMax of its service, or its container's limit)")
    } else {
        format!("this machine's {mebibytes} MiB")
    }
}

/// The size of all code sections. The compiler reports what is malformed.
fn code_bytes(wasm: &[u8]) -> u64 {
    let payloads = Parser::new(0).parse_all(wasm).map_while(Result::ok);
    let sizes = payloads.filter_map(|payload| match payload {
        Payload::CodeSectionStart { size, .. } => Some(u64::from(size)),
        _ => None,
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// A core module with one function body of 8 MiB.
    fn large_module() -> Vec<u8> {
        let function_section = [3, 2, 1, 0];
        let code_section = [10, 0x85, 0x80, 0x80, 0x04, 1];
        let body_size = [0x80, 0x80, 0x80, 0x04];
        [b"\0asm\x01\0\0\0".as_slice(), &function_section, &code_section, &body_size, &vec![0; 8 << 20]].concat()
    }

    #[test]
    fn a_compilation_must_fit_the_machine_and_the_setting() {
        let check = |limit: u64, machine: u64| {
            let available = MemoryLimit { bytes: machine * MIB, is_from_cgroup: false };
            check_compile_memory(&large_module(), limit * MIB, Some(available))
        };
        assert_eq!(check(1_024, 1_024), Ok(()));
        assert_eq!(
            check(1_024, 256).unwrap_err(),
            "compiling it needs about 320 MiB of memory, which is too much for this machine's 256 MiB"
        );
        assert_eq!(
            check(192, 1_024).unwrap_err(),
            "compiling it needs about 320 MiB of memory, but the limit is 192 MiB (plugins.compile_bytes)"
        );
    }

    #[test]
    fn the_limit_of_a_cgroup_is_named() {
        let available = MemoryLimit { bytes: 512 * MIB, is_from_cgroup: true };
        let error = check_compile_memory(&large_module(), 1_024 * MIB, Some(available)).unwrap_err();
        assert!(error.contains("too much for the 512 MiB that the gateway may use (MemoryMax of its"), "{error}");
    }
}
