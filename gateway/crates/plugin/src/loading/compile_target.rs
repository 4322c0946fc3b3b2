//! The targets that plugins can be compiled for.

use std::env::consts::ARCH;

use clap::ValueEnum;
use wasmtime::Engine;

use crate::sandbox::wasm_engine::INTERPRETER;

/// A target that plugins can be compiled for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum CompileTarget {
    /// Machine code for 64-bit PCs
    #[value(name = "x86-64")]
    X86,
    /// Machine code for 64-bit ARM
    #[value(name = "aarch64")]
    Arm,
    /// For the interpreter on 32-bit CPUs, such as ARMv7
    #[value(name = "armv7")]
    Interpreter32,
    /// For the interpreter on 64-bit CPUs (`plugins.engine = "pulley"`)
    #[value(name = "pulley")]
    Interpreter64,
}

impl CompileTarget {
    /// The target of an engine. Architectures that are not listed have no compiler backend and use the interpreter.
    pub(crate) fn from_engine(engine: &Engine) -> Self {
        let name = target_file_name(engine);
        let listed = Self::value_variants().iter().copied().find(|target| target.file_name() == name);
        listed.unwrap_or(Self::Interpreter64)
    }

    /// The name on the command line.
    #[must_use]
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The target's name as it appears in the names of compiled files.
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::X86 => "x86_64",
            Self::Arm => "aarch64",
            Self::Interpreter32 => "pulley32",
            Self::Interpreter64 => "pulley64",
        }
    }

    /// The name in wasmtime. Code for an explicit target runs on the oldest CPUs of that architecture.
    pub(crate) fn triple(self) -> &'static str {
        match self {
            Self::X86 => "x86_64-unknown-linux-gnu",
            Self::Arm => "aarch64-unknown-linux-gnu",
            Self::Interpreter32 | Self::Interpreter64 => self.file_name(),
        }
    }
}

/// The target of an engine, as it appears in file names.
pub(crate) fn target_file_name(engine: &Engine) -> &'static str {
    if engine.is_pulley() { INTERPRETER } else { ARCH }
}
