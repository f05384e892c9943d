//! Arguments of `image build`: those of `docker build` that people use.

use clap::Args;

#[derive(Debug, Args)]
pub struct ImageBuild {
    /// Name of the image; repeatable
    #[arg(short = 't', long = "tag", value_name = "NAME")]
    pub tags: Vec<String>,
    /// Dockerfile; `-` reads standard input [default: FOLDER/Dockerfile]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub dockerfile: Option<String>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE", default_value = "", hide_default_value = true)]
    pub target: String,
    /// Set a build argument, or pass it on from this shell; repeatable
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Label of the image; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// Secret for `RUN --mount=type=secret`; repeatable
    #[arg(long, value_name = "id=ID[,src=FILE|,env=VARIABLE]")]
    pub secret: Vec<String>,
    /// SSH agent for `RUN --mount=type=ssh`: `default`, or ID=SOCKET; repeatable
    #[arg(long, value_name = "ID[=SOCKET]")]
    pub ssh: Vec<String>,
    /// Platform of the image, such as `linux/arm64`, or several with commas [default: that of the node]
    #[arg(
        long,
        value_name = "OS/ARCH",
        env = "DOCKER_DEFAULT_PLATFORM",
        default_value = "",
        hide_default_value = true
    )]
    pub platform: String,
    /// Network of `RUN`: `default`, `none`, `host`, or a network's name
    #[arg(long, value_name = "NETWORK", default_value = "", hide_default_value = true)]
    pub network: String,
    /// Host entry HOST:IP during `RUN`; repeatable
    #[arg(long, value_name = "HOST:IP")]
    pub add_host: Vec<String>,
    /// Resource limit (ulimit) NAME=SOFT[:HARD] during `RUN`; repeatable
    #[arg(long, value_name = "LIMIT")]
    pub ulimit: Vec<String>,
    /// Size of /dev/shm during `RUN`
    #[arg(long, value_name = "BYTES")]
    pub shm_size: Option<String>,
    /// Run all steps, even if their results are known
    #[arg(long)]
    pub no_cache: bool,
    /// Run the steps of this stage, even if their results are known; repeatable
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    pub no_cache_filter: Vec<String>,
    /// Look for newer base images in their registries
    #[arg(long)]
    pub pull: bool,
    /// Further context: a folder, an address, or `docker-image://IMAGE`; repeatable
    #[arg(long, value_name = "NAME=CONTEXT")]
    pub build_context: Vec<String>,
    /// Allow `RUN` flags: `network.host`, `security.insecure`; repeatable
    #[arg(long, value_name = "ENTITLEMENT", value_delimiter = ',')]
    pub allow: Vec<String>,
    /// Result: `type=local|tar|oci|docker,dest=PATH`, or a folder; repeatable
    #[arg(short = 'o', long, value_name = "OUTPUT")]
    pub output: Vec<String>,
    /// Import the build cache from IMAGE, or from a folder with `type=local,src=FOLDER`; repeatable
    #[arg(long, value_name = "SOURCE")]
    pub cache_from: Vec<String>,
    /// Export the build cache to `type=registry,ref=IMAGE[,mode=max]`, `type=local,dest=FOLDER`, or the image itself: `type=inline`; repeatable
    #[arg(long, value_name = "TARGET")]
    pub cache_to: Vec<String>,
    /// Push the image after building it
    #[arg(long)]
    pub push: bool,
    /// Write the ID of the image to a file
    #[arg(long, value_name = "FILE")]
    pub iidfile: Option<std::path::PathBuf>,
    /// Write ID and names of the image to a JSON file
    #[arg(long, value_name = "FILE")]
    pub metadata_file: Option<std::path::PathBuf>,
    /// Check the Dockerfile without building
    #[arg(long)]
    pub check: bool,
    /// Open a shell where the build fails, or after a step: its number in the progress, or the name of a stage
    #[arg(long, value_name = "STEP", num_args = 0..=1, default_missing_value = "", require_equals = true)]
    pub shell_at: Option<String>,
    /// Accepted for Docker compatibility, no effect
    #[arg(long, hide = true)]
    pub load: bool,
    /// Accepted for Docker compatibility, no effect: orch adds no attestations
    #[arg(long, hide = true)]
    pub provenance: Option<String>,
    /// Accepted for Docker compatibility, no effect: orch adds no attestations
    #[arg(long, hide = true)]
    pub sbom: Option<String>,
    /// Accepted for Docker compatibility, no effect
    #[arg(long, hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub rm: Option<String>,
    /// Accepted for Docker compatibility, no effect
    #[arg(long, hide = true)]
    pub force_rm: bool,
    /// Folder with the files that `COPY` sees; an address of a repository or archive; `-` reads a Dockerfile or an archive
    #[arg(id = "source", value_name = "FOLDER")]
    pub source: String,
}
