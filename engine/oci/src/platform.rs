//! Operating system and CPU of an image, and which hosts can run it.

use serde::{Deserialize, Serialize};

/// The platform of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Platform {
    /// `linux`.
    #[serde(default)]
    pub os: String,
    /// In Go's notation: `amd64`, `arm64`, …
    #[serde(default)]
    pub architecture: String,
    /// `v7`, `v8`, …; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// The platform of this machine.
    pub fn host() -> Self {
        let (architecture, variant) = match std::env::consts::ARCH {
            "x86_64" => ("amd64", ""),
            "aarch64" => ("arm64", ""),
            "arm" => ("arm", "v7"),
            "x86" => ("386", ""),
            "powerpc64" => ("ppc64le", ""),
            other => (other, ""),
        };
        Self { os: "linux".into(), architecture: architecture.into(), variant: variant.into() }
    }

    /// Parses `os/architecture[/variant]` or an architecture alone.
    pub fn parse(text: &str) -> Option<Self> {
        let good = |part: &str| {
            !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-' || b == b'.')
        };
        let parts: Vec<&str> = text.split('/').collect();
        if !parts.iter().all(|part| good(part)) {
            return None;
        }
        let (os, architecture, variant) = match parts[..] {
            [architecture] => ("linux", architecture, ""),
            [os, architecture] => (os, architecture, ""),
            [os, architecture, variant] => (os, architecture, variant),
            _ => return None,
        };
        Some(Self { os: os.into(), architecture: go_architecture(architecture).into(), variant: variant.into() })
    }

    /// The same platform in Go's notation. Tools write the kernel's names into images, and keep the variant of the host that built them.
    #[must_use]
    pub fn normalized(&self) -> Self {
        let (written, variant) = (self.architecture.to_ascii_lowercase(), self.variant.to_ascii_lowercase());
        let (architecture, variant) = match (go_architecture(&written), variant.as_str()) {
            ("armhf", _) => ("arm", "v7".to_owned()),
            ("armel", _) => ("arm", "v6".to_owned()),
            (name @ ("arm" | "arm64"), "5" | "6" | "7" | "8" | "9") => (name, format!("v{variant}")),
            // Versions of ARM.
            (name @ ("amd64" | "386"), "v6" | "v7" | "v8") => (name, String::new()),
            (name, _) => (name, variant.clone()),
        };
        Self { os: self.os.to_ascii_lowercase(), architecture: architecture.into(), variant }
    }

    /// Whether an image for `self` runs on `wanted`.
    pub fn satisfies(&self, wanted: &Platform) -> bool {
        self.distance(wanted).is_some()
    }

    /// Ranks an image for `self` on `wanted`: 0 is the best match, `None` means that it does not run. A CPU also runs programs for
    /// its earlier versions and for its 32-bit mode, as in containerd's `platformVector`.
    pub fn distance(&self, wanted: &Platform) -> Option<u32> {
        self.normalized().normalized_distance(&wanted.normalized())
    }

    fn normalized_distance(&self, wanted: &Platform) -> Option<u32> {
        /// Any version of the CPU's own mode is preferred to its 32-bit mode.
        const OTHER_MODE: u32 = 100;
        if self.os != wanted.os {
            return None;
        }
        let earlier = |newest: u32| newest.checked_sub(self.version()?);
        match (self.architecture.as_str(), wanted.architecture.as_str()) {
            ("386", "amd64") => Some(OTHER_MODE),
            ("arm", "arm64") => earlier(ARM64_VERSION).map(|distance| OTHER_MODE + distance),
            (own, other) if own != other => None,
            _ if self.variant == wanted.variant => Some(0),
            _ => earlier(wanted.version()?),
        }
    }

    /// The CPU version in the variant; the usual one by default.
    fn version(&self) -> Option<u32> {
        match (self.architecture.as_str(), self.variant.as_str()) {
            ("amd64", "") => Some(1),
            ("arm", "") => Some(7),
            ("arm64", "") => Some(ARM64_VERSION),
            ("amd64" | "arm" | "arm64", variant) => variant.strip_prefix('v')?.parse().ok(),
            _ => None,
        }
    }
}

fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        other => other,
    }
}

/// The first ARM version with 64 bits.
const ARM64_VERSION: u32 = 8;

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if !self.variant.is_empty() {
            write!(f, "/{}", self.variant)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Platform;

    #[test]
    fn platform_accepts_earlier_versions_and_32_bit_mode() {
        let distance = |image: &str, host: &str| {
            let [image, host] = [image, host].map(|text| Platform::parse(text).unwrap());
            image.distance(&host)
        };
        for (best_first, host) in [
            (&["linux/amd64", "linux/386"][..], "linux/amd64"),
            (&["linux/amd64/v3", "linux/amd64/v2", "linux/amd64/v1", "linux/386"], "linux/amd64/v3"),
            (&["linux/arm64", "linux/arm/v8", "linux/arm/v7", "linux/arm/v5"], "linux/arm64"),
            (&["linux/arm", "linux/arm/v6"], "linux/arm/v7"),
        ] {
            let distances: Vec<_> = best_first.iter().map(|image| distance(image, host).unwrap()).collect();
            assert!(distances.is_sorted_by(|a, b| a < b), "{host}: {distances:?}");
        }
        assert_eq!(distance("linux/arm64/v8", "linux/arm64"), Some(0));
        assert_eq!(distance("linux/amd64/v1", "linux/amd64"), Some(0));
        for (image, host) in [
            ("linux/amd64", "linux/386"),
            ("linux/arm64", "linux/arm/v7"),
            ("linux/arm/v7", "linux/arm/v6"),
            ("linux/amd64/v3", "linux/amd64"),
            ("linux/arm64", "linux/amd64"),
            ("windows/amd64", "linux/amd64"),
            ("linux/riscv64/other", "linux/riscv64"),
        ] {
            assert_eq!(distance(image, host), None, "{image} on {host}");
        }
    }
}
