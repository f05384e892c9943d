//! Which services, volumes and images a command acts on. The client states the names and what the file says; [`Selection::resolve`] compares
//! that with the deployed stack.

use std::collections::{BTreeMap, BTreeSet};

use orch_notice::{self as notice, Notice};
use serde::{Deserialize, Serialize};

use super::{Action, DownOptions, Effect, Images};

/// What a user has selected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Selection {
    /// The names.
    pub services: Services,
    /// The stack file.
    #[serde(default)]
    pub file: FileView,
    /// What `down` does to services that the file does not have.
    #[serde(default)]
    pub orphans: Orphans,
}

/// The names of a [`Selection`]. An empty list selects nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Services {
    /// All, but those of profiles that are off.
    All,
    /// These services. One that neither the stack nor the file has is refused.
    Named(BTreeSet<String>),
    /// Those of these services that have containers. The others get a warning.
    Present(BTreeSet<String>),
    /// Those that the file does not have.
    Orphans,
    /// These tasks, by ID.
    Tasks(BTreeSet<String>),
}

/// What a client has read of the stack file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FileView {
    /// The stack is given by its name alone.
    #[default]
    None,
    /// Its names are certain.
    Valid(Outline),
    /// This error may hide a service, a profile or a volume.
    Invalid(String),
}

/// What a stack file names, with all profiles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Outline {
    /// Its services.
    pub services: BTreeMap<String, OutlinedService>,
    /// The full names of its volumes that are not external.
    pub volumes: BTreeSet<String>,
    /// Those of them that no service mounts.
    pub unused_volumes: BTreeSet<String>,
    /// The keys of the volumes that only services of profiles that are off may mount.
    pub inactive_volumes: BTreeSet<String>,
    /// The keys of the volumes that each service mounts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, BTreeSet<String>>,
    /// The services that come from its top-level `jobs`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub jobs: BTreeSet<String>,
    /// A wrong or missing value, because of which its profiles are not known.
    pub error: Option<String>,
    /// The paths of the file and its overrides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// Their git repository and the folder in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
}

/// A service of an [`Outline`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OutlinedService {
    /// Its profiles are off.
    pub is_inactive: bool,
    /// It has a `build` section.
    pub is_built: bool,
    /// The image that the file names.
    pub image: Option<String>,
}

/// See [`Selection::orphans`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Orphans {
    /// Unless services are named, they lose their containers and nothing else.
    #[default]
    RemoveContainers,
    /// They are selected, too.
    Remove,
    /// They stay.
    Keep,
}

/// What a selection needs to know of a deployed stack.
#[derive(Debug, Default)]
pub struct Deployed<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its services.
    pub services: BTreeMap<&'a str, DeployedService<'a>>,
    /// The services that have tasks. One that only `run` has used has no record.
    pub with_tasks: BTreeSet<&'a str>,
    /// The keys of its volumes, by full name.
    pub volumes: BTreeMap<&'a str, &'a str>,
    /// The files from which it was last applied.
    pub files: &'a [String],
    /// Their git repository and the folder in it.
    pub repository: Option<&'a str>,
    /// It is a copy of another stack.
    pub is_copy: bool,
    /// The services whose former containers have left anonymous volumes.
    pub with_left_volumes: BTreeSet<&'a str>,
    /// Each service with the full name of each volume that it mounts.
    pub mounts: BTreeSet<(&'a str, &'a str)>,
}

/// A service of a [`Deployed`] stack.
#[derive(Debug, Default)]
pub struct DeployedService<'a> {
    /// The service of the file that it belongs to: its job if it is a run, else itself.
    pub of_file: &'a str,
    /// Its image.
    pub image: &'a str,
    /// It has profiles.
    pub has_profiles: bool,
    /// The last `up` did not have it.
    pub is_orphan: bool,
    /// Only its record is left: it has no task, no run and no schedule.
    pub is_vacant: bool,
}

/// A resolved [`Selection`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selected {
    /// The services to act on.
    pub services: BTreeSet<String>,
    /// Those of them that keep their anonymous volumes.
    pub keep_volumes: BTreeSet<String>,
    /// No service is left out.
    pub is_whole: bool,
    /// The named volumes to remove, unless something else needs them.
    pub volumes: BTreeSet<String>,
    /// The services that the user has named, with or without containers. Empty for a command on all.
    pub named: BTreeSet<String>,
    /// The services that lose the anonymous volumes of their former containers.
    pub left_volumes: BTreeSet<String>,
    /// The images to remove.
    pub images: BTreeSet<String>,
    /// Why something that the user may have meant is left out.
    pub notes: Vec<Notice>,
    /// Names that were ignored.
    pub warnings: Vec<Notice>,
}

/// Why a selection is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionFault {
    /// An error in the file may hide a profile.
    #[error("cannot tell which services the profiles select: {0}")]
    Profiles(String),
    /// An error in the file may hide which volumes are the stack's.
    #[error("cannot tell which volumes are meant: {0}")]
    Volumes(String),
    /// The stack may be that of another project with the same name.
    #[error("stack {stack} stays: it was applied from {applied_from}, and has other services than {file}")]
    OtherProject {
        /// The name that both have.
        stack: String,
        /// The files of the deployed stack.
        applied_from: String,
        /// The file of the command.
        file: String,
    },
}

impl SelectionFault {
    /// The way out for [`Self::Profiles`].
    pub const WITHOUT_FILE: &str = "`orch -p NAME …` without --profile and -f acts on all services of a stack";

    /// What the user can do.
    pub fn hint(&self) -> String {
        match self {
            Self::Profiles(_) => Self::WITHOUT_FILE.to_owned(),
            Self::Volumes(_) => "`orch config` shows the errors; `orch -p NAME …` needs no file".to_owned(),
            Self::OtherProject { stack, .. } => format!("`orch -p {stack} down` removes it"),
        }
    }

    /// Whether an error in the stack file is the cause.
    pub fn is_of_file(&self) -> bool {
        match self {
            Self::Profiles(_) | Self::Volumes(_) => true,
            Self::OtherProject { .. } => false,
        }
    }
}

impl Outline {
    /// Whether its folder is another one than that of these files.
    fn is_elsewhere(&self, files: &[String]) -> bool {
        fn folder(files: &[String]) -> Option<&str> {
            Some(files.first()?.rsplit_once('/')?.0)
        }
        folder(&self.files).zip(folder(files)).is_some_and(|(own, other)| own != other)
    }
}

impl Services {
    /// These names of a command line, where none means all.
    pub fn of(names: &[String]) -> Self {
        if names.is_empty() { Self::All } else { Self::Named(names.iter().cloned().collect()) }
    }
}

impl From<Services> for Selection {
    fn from(services: Services) -> Self {
        Self { services, file: FileView::None, orphans: Orphans::default() }
    }
}

impl Selection {
    /// Decides what an effect acts on. Names that nothing has stay in the result, for the planner to refuse.
    ///
    /// # Errors
    /// When an error in the file, or a stack of another folder, leaves open what the user means.
    pub fn resolve(&self, effect: &Effect, stack: &Deployed<'_>) -> Result<Selected, SelectionFault> {
        self.check_file(effect, stack)?;
        let outline = self.outline();
        let in_file = |name: &str| outline.and_then(|outline| outline.services.get(name));
        // A missing value may hide an `include` with services. The last `up` has read all of the file.
        let lacks = |service: &DeployedService<'_>| outline.is_some() && in_file(service.of_file).is_none();
        let is_complete = outline.is_some_and(|file| file.error.is_none() && !file.services.is_empty());
        let is_orphan = |service: &DeployedService<'_>| lacks(service) && (is_complete || service.is_orphan);
        let names = |is_wanted: &dyn Fn(&DeployedService<'_>) -> bool| -> BTreeSet<String> {
            stack.services.iter().filter(|(_, it)| is_wanted(it)).map(|(name, _)| (*name).to_owned()).collect()
        };
        // A profile spares containers. A mere record would keep the stack's networks and volumes through `down`.
        let is_inactive = |service: &DeployedService<'_>| {
            let goes = service.is_vacant && matches!(effect, Effect::Down(_));
            !goes && in_file(service.of_file).is_some_and(|it| it.is_inactive)
        };
        let exists = |name: &str| stack.services.contains_key(name) || stack.with_tasks.contains(name);

        let mut selected = Selected::default();
        if let (Effect::Down(_), Some(file)) = (effect, outline.filter(|file| file.is_elsewhere(stack.files))) {
            let (name, files) = (stack.name, stack.files.join(", "));
            // Two projects in folders of the same name, such as `docker`.
            let has_own = file.services.iter().any(|(name, it)| !it.is_inactive && !exists(name));
            if is_complete && has_own && stack.services.values().any(lacks) && self.orphans != Orphans::Remove {
                let file = file.files[0].clone();
                return Err(SelectionFault::OtherProject { stack: name.to_owned(), applied_from: files, file });
            }

            let repositories = file.repository.as_deref().zip(stack.repository);
            if !repositories.is_some_and(|(own, other)| super::is_same_repository(own, other)) {
                selected.warnings.push(notice::removal_from_other_file(&name, &files));
            }
        }
        selected.services = match &self.services {
            Services::All => {
                let inactive: Vec<String> =
                    names(&is_inactive).into_iter().filter(|it| in_file(it).is_some()).collect();
                if !inactive.is_empty() {
                    let list = inactive.join(", ");
                    selected.notes.push(notice::profile_off(&list));
                }
                names(&|it| !is_inactive(it) && !is_orphan(it))
            }
            Services::Named(named) => named.iter().filter(|it| exists(it) || in_file(it).is_none()).cloned().collect(),
            Services::Present(named) => {
                let (present, absent) = named.iter().cloned().partition(|it| stack.with_tasks.contains(it.as_str()));
                let absent: BTreeSet<String> = absent;
                selected.warnings.extend(absent.iter().map(|name| notice::service_without_container(&name)));
                present
            }
            Services::Orphans => names(&|it| it.is_orphan || is_orphan(it)),
            Services::Tasks(_) => BTreeSet::new(),
        };
        // The runs of a job end with it. Only their own names start them again.
        if matches!(self.services, Services::Named(_))
            && matches!(effect, Effect::Act(action, _) if !matches!(action, Action::Start | Action::Restart))
        {
            let runs = names(&|it| selected.services.contains(it.of_file));
            selected.services.extend(runs);
        }
        if let Services::Named(named) | Services::Present(named) = &self.services {
            selected.named.clone_from(named);
        }
        let is_all = self.services == Services::All;
        if let Effect::Down(_) = effect {
            match self.orphans {
                Orphans::RemoveContainers if is_all => selected.keep_volumes = names(&lacks),
                Orphans::Remove => selected.services.extend(names(&is_orphan)),
                Orphans::RemoveContainers | Orphans::Keep => {}
            }
            selected.services.extend(selected.keep_volumes.iter().cloned());
        }
        selected.is_whole = is_all && selected.services.len() == stack.services.len();
        if selected.is_whole {
            selected.services.extend(stack.with_tasks.iter().map(|name| (*name).to_owned()));
        }
        if let Effect::Down(DownOptions { volumes, named_volumes, images, .. }) = effect {
            if *volumes && (is_all || *named_volumes) {
                self.select_volumes(stack, &mut selected);
            }
            let is_meant = |name: &&&str| match &self.services {
                Services::All => outline.is_none() || in_file(name).is_some_and(|it| !it.is_inactive),
                Services::Named(named) | Services::Present(named) => named.contains(**name),
                Services::Orphans | Services::Tasks(_) => false,
            };
            let left = stack.with_left_volumes.iter().filter(|_| *volumes).filter(is_meant);
            selected.left_volumes = left.map(|name| (*name).to_owned()).collect();
            // The images that a copy has built have its name, so no other stack uses them.
            let images = images.or((stack.is_copy && *volumes && selected.is_whole).then_some(Images::Local));
            selected.images = images.map(|which| self.images(which, stack, &selected)).unwrap_or_default();
        }
        Ok(selected)
    }

    /// What the stack file names, if that is certain.
    pub fn outline(&self) -> Option<&Outline> {
        match &self.file {
            FileView::Valid(outline) => Some(outline),
            FileView::None | FileView::Invalid(_) => None,
        }
    }

    fn check_file(&self, effect: &Effect, stack: &Deployed<'_>) -> Result<(), SelectionFault> {
        let removes_volumes = match effect {
            Effect::Down(options) => options.volumes,
            Effect::Act(_, options) => options.remove_volumes,
            Effect::Wait { .. } => false,
        };
        let needs_profiles = self.services == Services::All && stack.services.values().any(|it| it.has_profiles);
        match &self.file {
            FileView::Invalid(error) if removes_volumes => Err(SelectionFault::Volumes(error.clone())),
            FileView::Invalid(error) | FileView::Valid(Outline { error: Some(error), .. }) if needs_profiles => {
                Err(SelectionFault::Profiles(error.clone()))
            }
            FileView::None | FileView::Valid(_) | FileView::Invalid(_) => Ok(()),
        }
    }

    /// Whether the selection has a service that mounts a volume. After an earlier `down`, only the file knows that.
    fn covers_volume(&self, stack: &Deployed<'_>, name: &str, key: &str) -> bool {
        let mounts = |service: &String| {
            let in_file = self.outline().and_then(|file| file.mounts.get(service));
            stack.mounts.contains(&(service.as_str(), name)) || in_file.is_some_and(|keys| keys.contains(key))
        };
        match &self.services {
            Services::All => true,
            Services::Named(named) | Services::Present(named) => named.iter().any(mounts),
            Services::Orphans | Services::Tasks(_) => false,
        }
    }

    fn select_volumes(&self, stack: &Deployed<'_>, selected: &mut Selected) {
        for (&name, &key) in stack.volumes.iter().filter(|(name, key)| self.covers_volume(stack, name, key)) {
            let why = match self.outline() {
                Some(file) if file.inactive_volumes.contains(key) => {
                    " for another service; `--profile '*'` includes all".to_owned()
                }
                Some(file) if !file.volumes.contains(name) => {
                    format!(": the file does not name it, or as external; `orch volume rm {name}` removes it")
                }
                Some(file) if file.unused_volumes.contains(name) => {
                    ": no service mounts it; `--all-resources` includes it".to_owned()
                }
                _ => {
                    selected.volumes.insert(name.to_owned());
                    continue;
                }
            };
            selected.notes.push(notice::volume_kept(&name, &why));
        }
    }

    fn images(&self, which: Images, stack: &Deployed<'_>, selected: &Selected) -> BTreeSet<String> {
        let built_name = |service: &str| format!("{}-{service}", stack.name);
        let is_built = |name: &str| match &self.file {
            FileView::None => true,
            FileView::Valid(file) => file.services.get(name).is_some_and(|it| it.is_built),
            FileView::Invalid(_) => false,
        };
        let is_spared = |name: &str| {
            let in_file = self.outline().and_then(|file| file.services.get(name));
            self.services == Services::All && in_file.is_some_and(|it| it.is_inactive)
        };
        let meant = selected.services.difference(&selected.keep_volumes).filter(|name| !is_spared(name));
        let deployed = meant.filter_map(|name| {
            let image = stack.services.get(name.as_str())?.image;
            (which == Images::All || image == built_name(name) && is_built(name)).then(|| image.to_owned())
        });
        // Services without containers, for example after only `build`.
        let of_file = self.outline().into_iter().flat_map(|file| &file.services).filter(|(name, service)| {
            let is_selected = match &self.services {
                Services::All => !service.is_inactive,
                Services::Named(named) => named.contains(*name),
                Services::Present(_) | Services::Orphans | Services::Tasks(_) => false,
            };
            is_selected && !stack.services.contains_key(name.as_str())
        });
        let others = of_file.filter_map(|(name, service)| match &service.image {
            Some(image) => (which == Images::All).then(|| image.clone()),
            None => service.is_built.then(|| built_name(name)),
        });
        deployed.chain(others).collect()
    }
}
