//! Finds the cached steps before any step runs.
//!
//! First each stage is followed while the local cache has its steps. Then, from the target down, missing steps are looked up in
//! `--cache-from`, and the stages that a missing step reads are marked as needed. A stage that only cached steps read is not needed: the
//! recipes of those steps contain its inputs, not its files.

use orch_dockerfile::plan::{Action, Source, Stage};
use orch_engine::image::Digest;

use crate::cache;
use crate::parts::Parts;
use crate::stage_files::StageFiles;
use crate::step::{is_remote, sources};
use crate::work::Work;

/// The cached part of a stage.
#[derive(Default)]
pub(crate) struct KnownStage {
    /// The stage's files after its cached steps; `None` if even its base must be built.
    pub(crate) files: Option<StageFiles>,
    /// The number of cached steps.
    pub(crate) count: usize,
    /// A step that must run uses its files, or it is the target.
    pub(crate) is_needed: bool,
    /// The input digests of each step.
    parts: Vec<Option<Parts>>,
    /// The recipe of its files.
    recipe: Option<Digest>,
}

impl KnownStage {
    /// Whether all steps are cached.
    pub(crate) fn is_complete(&self, stage: &Stage) -> bool {
        self.files.is_some() && self.count == stage.steps.len()
    }
}

/// Whether `--no-cache` concerns a step.
fn repeats(action: &Action) -> bool {
    match action {
        Action::Run(_) => true,
        Action::Copy(copy) => is_remote(copy),
        Action::CreateFolder { .. } => false,
    }
}

impl Work<'_> {
    /// Looks up the cached part of each stage.
    pub(crate) fn look_up(&self) -> Vec<KnownStage> {
        let stages = &self.plan.stages;
        let mut known: Vec<KnownStage> = Vec::with_capacity(stages.len());
        for (index, stage) in stages.iter().enumerate() {
            let mut found = self.describe(stage, &known);
            self.advance(index, &mut found, false);
            known.push(found);
        }
        if let Some(target) = known.last_mut() {
            target.is_needed = true;
        }
        let mut was_tried = vec![false; stages.len()];
        for index in (0..stages.len()).rev().filter(|_| !self.stop.is_cancelled()) {
            if !known[index].is_needed {
                continue;
            }
            // Base stages come first, down to one whose initial files are known.
            let mut way = Vec::new();
            let mut next = Some(index);
            while let Some(index) = next.filter(|index| !was_tried[*index]) {
                was_tried[index] = true;
                way.push(index);
                next = match stages[index].base {
                    Source::Stage(base) if known[index].files.is_none() => Some(base),
                    _ => None,
                };
            }
            for index in way.into_iter().rev() {
                known[index].is_needed = true;
                if known[index].files.is_none() {
                    known[index].files = self.known_base(&stages[index], &known);
                }
                let mut found = std::mem::take(&mut known[index]);
                self.advance(index, &mut found, true);
                known[index] = found;
            }
            let missing = stages[index].steps.iter().skip(known[index].count).filter_map(|step| step.action.as_ref());
            for source in missing.flat_map(sources) {
                if let Source::Stage(used) = source {
                    known[*used].is_needed = true;
                }
            }
        }
        known
    }

    /// The files that a stage begins with, if they are known.
    fn known_base(&self, stage: &Stage, known: &[KnownStage]) -> Option<StageFiles> {
        match stage.base {
            Source::Stage(base) => {
                known[base].files.clone().filter(|_| known[base].is_complete(&self.plan.stages[base]))
            }
            _ => self.base(stage).ok()?,
        }
    }

    /// Describes the steps of a stage. Mistakes are reported when the step runs.
    fn describe(&self, stage: &Stage, known: &[KnownStage]) -> KnownStage {
        let files = self.known_base(stage, known);
        let mut recipe = match stage.base {
            Source::Stage(base) => known[base].recipe,
            _ => files.as_ref().and_then(|files| files.recipe),
        };
        let layers = |index: usize| {
            let stage = &known[index];
            Ok(stage.files.as_ref().filter(|_| stage.is_complete(&self.plan.stages[index])).map(StageFiles::identity))
        };
        let recipes = |index: usize| Ok(known[index].recipe);
        let mut parts = Vec::with_capacity(stage.steps.len());
        for step in &stage.steps {
            // Nothing after an unknown step can be known.
            if recipe.is_none() {
                break;
            }
            let own = match &step.action {
                None => None,
                Some(action) if self.is_repeated(stage) && repeats(action) => Some(Parts::default()),
                Some(action) => Some(self.parts(stage, action, &layers, &recipes).unwrap_or_default()),
            };
            if let Some(own) = own {
                recipe = own.after(recipe);
            }
            parts.push(own);
        }
        KnownStage { files, count: 0, is_needed: false, parts, recipe }
    }

    /// Follows a stage while its steps are cached.
    fn advance(&self, index: usize, known: &mut KnownStage, with_caches: bool) {
        let Some(files) = &mut known.files else { return };
        for (step, parts) in self.plan.stages[index].steps.iter().zip(&known.parts).skip(known.count) {
            match parts {
                None => self.add_history(step, files, None),
                Some(_) if self.is_repeated(&self.plan.stages[index]) => return,
                Some(parts) => {
                    let keys = self.keys(parts, files);
                    let images = self.builder.engine.images();
                    let found = if with_caches { self.find(&keys, files) } else { cache::find(images, &keys) };
                    let Some(result) = found else { return };
                    self.add_result(index, step, parts, files, &result);
                }
            }
            known.count += 1;
        }
    }
}
