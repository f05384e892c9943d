//! Arguments of `build` and `watch`, and the options of other commands that build.

use clap::Args;

#[derive(Debug, Args)]
pub struct Build {
    /// Set a build argument, or pass it on from this shell; repeatable
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Run all steps, even if their results are known
    #[arg(long)]
    pub no_cache: bool,
    /// Look for newer base images in their registries
    #[arg(long)]
    pub pull: bool,
    /// Push the images after building them
    #[arg(long)]
    pub push: bool,
    /// Also build the images of dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// Check the Dockerfiles without building
    #[arg(long)]
    pub check: bool,
    /// Print the builds in the format of `docker buildx bake` without building
    #[arg(long)]
    pub print: bool,
    /// SSH agent for `RUN --mount=type=ssh`: `default`, or ID=SOCKET; repeatable
    #[arg(long, value_name = "ID[=SOCKET]", num_args = 0..=1, default_missing_value = "default")]
    pub ssh: Vec<String>,
    /// Node that builds [default: the one that the command connects to]
    #[arg(long, value_name = "NODE")]
    pub builder: Option<String>,
    /// Open a shell where the build fails, or after a step: its number in the progress, or the name of a stage
    #[arg(long, value_name = "STEP", num_args = 0..=1, default_missing_value = "", require_equals = true)]
    pub shell_at: Option<String>,
    /// Accepted for Compose compatibility, no effect: steps have the limits of the agent
    #[arg(short = 'm', long, hide = true)]
    pub memory: Option<String>,
    /// Accepted for Compose compatibility, no effect: orch adds no attestations
    #[arg(long, hide = true)]
    pub provenance: Option<String>,
    /// Accepted for Compose compatibility, no effect: orch adds no attestations
    #[arg(long, hide = true)]
    pub sbom: Option<String>,
    /// Only these services
    pub services: Vec<String>,
}

// Not a doc comment: clap would use it as the description of the commands.
#[derive(Debug, Default, Args)]
pub struct Building {
    /// Build the images of services with a `build` section first; without this, only missing ones are built
    #[arg(long)]
    pub build: bool,
    /// Do not build images
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// Build without showing progress
    #[arg(long)]
    pub quiet_build: bool,
    /// The command is `ci`, whose runner may still have the images of another commit.
    #[arg(skip)]
    pub is_ci: bool,
}

#[derive(Debug, Args)]
pub struct Watch {
    /// Do not build and start the services first
    #[arg(long)]
    pub no_up: bool,
    /// Remove the image that a rebuild has replaced
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true, hide_possible_values = true)]
    pub prune: bool,
    /// Only these services
    pub services: Vec<String>,
}
