//! What `dist` can build, and the selection that its arguments make.

/// One kind of file in a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Artifact {
    Linux,
    Deb,
    Image,
    Windows,
    Macos,
    Wheels,
    Sdist,
    Npm,
    C,
    Nuget,
    Crates,
}

impl Artifact {
    const ALL: [Self; 11] = [
        Self::Linux,
        Self::Deb,
        Self::Image,
        Self::Windows,
        Self::Macos,
        Self::Wheels,
        Self::Sdist,
        Self::Npm,
        Self::C,
        Self::Nuget,
        Self::Crates,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Linux => "linux",
            Self::Deb => "deb",
            Self::Image => "image",
            Self::Windows => "windows",
            Self::Macos => "macos",
            Self::Wheels => "wheels",
            Self::Sdist => "sdist",
            Self::Npm => "npm",
            Self::C => "c",
            Self::Nuget => "nuget",
            Self::Crates => "crates",
        }
    }

    pub(super) const fn build_tools(self) -> &'static [&'static str] {
        match self {
            Self::Linux => &["cargo-zigbuild", "tar"],
            Self::Deb => &["cargo-zigbuild", "cargo-deb"],
            Self::Image => &["cargo-zigbuild", "buildah"],
            Self::Windows => &["x86_64-w64-mingw32-gcc", "nasm", "zip"],
            Self::Macos => &["tar"],
            Self::Wheels | Self::Sdist => &["maturin"],
            Self::Npm => &["npm"],
            Self::C => &["cargo-zigbuild", "x86_64-w64-mingw32-gcc", "nasm", "tar"],
            Self::Nuget => &["cargo-zigbuild", "x86_64-w64-mingw32-gcc", "nasm", "tar", "dotnet", "mono"],
            Self::Crates => &[],
        }
    }

    pub(super) const fn check_tools(self) -> &'static [&'static str] {
        match self {
            Self::Linux => &["qemu-arm-static", "mosquitto_pub", "readelf"],
            Self::Deb => &["qemu-arm-static", "mmdebstrap", "systemd-nspawn"],
            Self::Image => {
                &["qemu-arm-static", "mosquitto_pub", "jq", "docker-compose", "kubernetes-validate"]
            }
            Self::Windows => &["wine", "mosquitto_pub", "unzip"],
            Self::Wheels => &["qemu-aarch64-static", "mmdebstrap", "python3"],
            Self::Sdist => &["python3"],
            Self::C => &[
                "pkg-config",
                "valgrind",
                "wine",
                "qemu-aarch64-static",
                "aarch64-linux-gnu-gcc",
                "arm-linux-gnueabihf-gcc",
            ],
            Self::Nuget => &["curl"],
            Self::Macos | Self::Npm | Self::Crates => &[],
        }
    }

    /// Returns whether the artifact contains the embedded build of the browser client.
    pub(super) const fn has_client(self) -> bool {
        match self {
            Self::Linux
            | Self::Deb
            | Self::Image
            | Self::Windows
            | Self::Macos
            | Self::Npm
            | Self::Crates => true,
            Self::Wheels | Self::Sdist | Self::C | Self::Nuget => false,
        }
    }

    /// Returns whether this kind of machine builds the artifact.
    fn is_built_here(self) -> bool {
        (self == Self::Macos) == cfg!(target_os = "macos")
    }

    /// Returns whether the artifact exists for an architecture. Sources and WebAssembly are for all.
    pub(super) fn supports(self, architecture: Architecture) -> bool {
        match self {
            Self::Windows => architecture == X86_64,
            Self::Macos | Self::Wheels => architecture != ARMV7,
            _ => true,
        }
    }
}

/// A processor architecture, under the names that the tools have for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Architecture {
    pub(super) name: &'static str,
    pub(super) musl_target: &'static str,
    pub(super) gnu_target: &'static str,
    pub(super) debian: &'static str,
    pub(super) image_platform: &'static str,
}

const X86_64: Architecture = Architecture {
    name: "x86_64",
    musl_target: "x86_64-unknown-linux-musl",
    gnu_target: "x86_64-unknown-linux-gnu",
    debian: "amd64",
    image_platform: "linux/amd64",
};
const AARCH64: Architecture = Architecture {
    name: "aarch64",
    musl_target: "aarch64-unknown-linux-musl",
    gnu_target: "aarch64-unknown-linux-gnu",
    debian: "arm64",
    image_platform: "linux/arm64",
};
const ARMV7: Architecture = Architecture {
    name: "armv7",
    musl_target: "armv7-unknown-linux-musleabihf",
    gnu_target: "armv7-unknown-linux-gnueabihf",
    debian: "armhf",
    image_platform: "linux/arm/v7",
};

impl Architecture {
    const ALL: [Self; 3] = [X86_64, AARCH64, ARMV7];

    /// Returns the architecture of this machine.
    pub(super) fn host() -> Result<Self, String> {
        Self::named(std::env::consts::ARCH)
    }

    fn named(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|architecture| architecture.name == name);
        found.ok_or_else(|| format!("unknown architecture {name:?}: use x86_64, aarch64 or armv7"))
    }
}

/// How the binaries are compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    Optimized,
    /// For work on the packaging. Such files must not be released.
    Debug,
}

impl Profile {
    /// Returns the name of cargo's profile.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Optimized => "dist",
            Self::Debug => "dev",
        }
    }

    /// Returns the name of that profile's folder.
    pub(super) const fn folder(self) -> &'static str {
        match self {
            Self::Optimized => "dist",
            Self::Debug => "debug",
        }
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) artifacts: Vec<Artifact>,
    pub(super) profile: Profile,
    pub(super) is_checked: bool,
    architectures: Vec<Architecture>,
}

impl Plan {
    pub(super) fn parse(args: &[&str]) -> Result<Self, String> {
        let mut plan = Self {
            artifacts: Vec::new(),
            profile: Profile::Optimized,
            is_checked: false,
            architectures: Vec::new(),
        };
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "--check" => plan.is_checked = true,
                "--debug" => plan.profile = Profile::Debug,
                "--arch" => plan.architectures.push(Architecture::named(args.next().unwrap_or_default())?),
                name => plan.artifacts.push(artifact_named(name)?),
            }
        }
        if plan.architectures.is_empty() {
            plan.architectures = Architecture::ALL.into();
        }
        let exists = |artifact: &Artifact| !plan.architectures_of(*artifact).is_empty();
        if let Some(artifact) = plan.artifacts.iter().find(|artifact| !exists(artifact)) {
            return Err(format!("{} is not built for that architecture", artifact.name()));
        }
        if plan.artifacts.is_empty() {
            plan.artifacts = Artifact::ALL
                .into_iter()
                .filter(|artifact| artifact.is_built_here() && exists(artifact))
                .collect();
        }
        Ok(plan)
    }

    pub(super) fn architectures_of(&self, artifact: Artifact) -> Vec<Architecture> {
        self.architectures.iter().copied().filter(|architecture| artifact.supports(*architecture)).collect()
    }
}

fn artifact_named(name: &str) -> Result<Artifact, String> {
    match Artifact::ALL.into_iter().find(|artifact| artifact.name() == name) {
        Some(artifact) if artifact.is_built_here() => Ok(artifact),
        Some(Artifact::Macos) => Err("macos needs Apple's SDK: build it on a Mac".to_owned()),
        Some(_) => Err(format!("{name} is built on Linux")),
        None => Err(format!(
            "unknown argument {name:?}: use --check, --debug, --arch ARCH or {}",
            Artifact::ALL.map(Artifact::name).join(", ")
        )),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn architecture_selects_the_artifacts_that_exist_for_it() {
        let plan = Plan::parse(&["--arch", "armv7"]).unwrap();
        let names: Vec<_> = plan.artifacts.iter().map(|artifact| artifact.name()).collect();
        assert_eq!(names, ["linux", "deb", "image", "sdist", "npm", "c", "nuget", "crates"]);
        assert_eq!(Plan::parse(&[]).unwrap().architectures_of(Artifact::Wheels), [X86_64, AARCH64]);
    }

    #[test]
    fn selection_that_builds_nothing_is_an_error() {
        let error = |args| Plan::parse(args).unwrap_err();
        assert_eq!(error(&["windows", "--arch", "armv7"]), "windows is not built for that architecture");
        assert!(error(&["--arch"]).starts_with("unknown architecture"));
        assert!(error(&["rpm"]).starts_with("unknown argument \"rpm\""));
        assert!(error(&["macos"]).ends_with("on a Mac"));
    }

    #[test]
    fn every_artifact_has_a_check() {
        for artifact in Artifact::ALL {
            assert!(
                crate::root().join(format!("xtask/dist/{}.sh", artifact.name())).is_file(),
                "{artifact:?}"
            );
        }
    }
}
