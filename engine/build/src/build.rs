//! Builds an image: requests the base images, runs the stages, writes the image.

use std::collections::{BTreeMap, BTreeSet};

use orch_dockerfile::cache_place::CachePlace;
use orch_dockerfile::evaluate::{self, BaseImage, Evaluation, Request, evaluate};
use orch_dockerfile::parse::{Dockerfile, parse};
use orch_dockerfile::plan::{ImageRequest, Lines, Plan};
use orch_dockerfile::problem::Problem;
use orch_engine::image::{Assembly, Hold, Image, Reference};

use crate::builder::Builder;
use crate::cancel::Cancel;
use crate::error::StepFailure;
use crate::exchange::{self, Results, SharedStep};
use crate::host::{BuildError, Event, Host, PlannedStep};
use crate::order::{Built, Order, ShellAt};
use crate::shell::{self, KnownImages};
use crate::stage_files::StageFiles;
use crate::work::Work;

/// The inputs that all phases of a build need.
struct Means<'b> {
    host: &'b dyn Host,
    cancel: &'b Cancel,
    /// Protects the build's layers from removal.
    hold: &'b Hold,
}

impl Builder {
    /// Builds an image; for several platforms, one for each.
    ///
    /// # Errors
    /// Mistakes in the Dockerfile, a step that fails.
    pub fn build(&self, order: &Order, host: &dyn Host, cancel: &Cancel) -> Result<Built, BuildError> {
        for tag in &order.tags {
            if let Err(error) = Reference::parse(tag) {
                return Err(StepFailure::from(error).at(Lines::default(), false));
            }
        }
        let dockerfile = parse(&order.dockerfile)?.with_checks_of(&order.request.args)?;
        let hold = self.engine.images().hold();
        let with = Means { host, cancel, hold: &hold };
        if order.shell_at.is_some() {
            return self.build_one(&dockerfile, order, &order.request, &[], &mut Results::default(), &with);
        }
        let mut results = Results::default();
        let (mut variants, mut cached) = (BTreeSet::new(), usize::MAX);
        for platform in &order.variants {
            let request = Request { platform: platform.clone(), ..order.request.clone() };
            let built = self.build_one(&dockerfile, order, &request, &[], &mut results, &with)?;
            variants.extend(built.id);
            cached = cached.min(built.cached);
        }
        let (request, tags) = (&order.request, &order.tags);
        let built = self.build_one(&dockerfile, order, request, tags, &mut results, &with)?;
        let general = |failure: StepFailure| failure.at(Lines::default(), cancel.is_cancelled());
        if let Some(id) = built.id {
            variants.remove(&id);
            self.engine.images().set_variants(id, &variants).map_err(|error| general(error.into()))?;
        }
        exchange::export(self, order, host, &results).map_err(general)?;
        self.limit_cache();
        Ok(Built { cached: built.cached.min(cached), ..built })
    }

    /// Builds the image for one platform.
    fn build_one(
        &self,
        dockerfile: &Dockerfile,
        order: &Order,
        request: &Request,
        tags: &[String],
        results: &mut Results,
        with: &Means<'_>,
    ) -> Result<Built, BuildError> {
        let Means { host, cancel, hold } = *with;
        let mut request = request.clone();
        if let Some(ShellAt::Stage(name)) = &order.shell_at {
            request.target.clone_from(name);
        }
        let (plan, images, known) = self.plan(dockerfile, &request, host)?;
        if order.check {
            return Ok(Built { id: None, size: 0, cached: 0 });
        }
        let (plan, shell) = match shell::chosen(dockerfile, order, &plan, &known)? {
            Some((plan, config)) => (plan, Some(config)),
            None => (plan, None),
        };
        let steps = plan.stages.iter().flat_map(|stage| {
            let planned = |step: &orch_dockerfile::plan::Step| PlannedStep {
                stage: stage.name.clone(),
                text: step.text.clone(),
                lines: step.lines,
            };
            stage.steps.iter().map(planned)
        });
        host.report(Event::Plan(steps.collect()));
        let work = Work::new(self, order, &plan, &images, host, hold, cancel.clone());
        let finished = work.run().map_err(|(mut error, stopped)| {
            if let Some(stopped) = stopped.filter(|_| order.shell_at.is_some() && !error.is_cancelled) {
                error.image = self.failed_image(dockerfile, order, &known, &stopped, hold);
            }
            error
        })?;
        if let Some(config) = shell {
            let image = self.shell_image(&plan, config, &finished.files.layers, hold);
            let image = image.map_err(|error| StepFailure::from(error).at(Lines::default(), false))?;
            return Ok(Built { id: Some(image.id), size: image.size, cached: finished.cached });
        }
        let has_results = order.settings.cache_to.iter().any(|target| target.place == CachePlace::Inline);
        let own = has_results.then(|| finished.results.image.clone());
        results.add(finished.results);
        let files = finished.files;
        let written = self.write(&plan, &files, tags, own, hold);
        let image = written.map_err(|failure| failure.at(Lines::default(), false))?;
        if let Some(sources) = files.recipe.or_else(|| work.sources().ok().flatten()) {
            self.remember(image.id, &plan, sources);
        }
        Ok(Built { id: Some(image.id), size: image.size, cached: finished.cached })
    }

    /// Evaluates the Dockerfile, with the images that it asks for.
    pub(crate) fn plan(
        &self,
        dockerfile: &Dockerfile,
        request: &Request,
        host: &dyn Host,
    ) -> Result<(Plan, BTreeMap<ImageRequest, String>, KnownImages), BuildError> {
        let (mut known, mut ids) = (BTreeMap::new(), BTreeMap::new());
        loop {
            match evaluate(dockerfile, request, &known)? {
                Evaluation::Plan { plan, warnings } => {
                    warnings.into_iter().for_each(|warning| host.report(Event::Warning(warning)));
                    return Ok((plan, ids, known));
                }
                Evaluation::NeedsImages(needed) => {
                    for wanted in needed {
                        let missing = |reason: String, hint: String| {
                            let problem = evaluate::missing_image(dockerfile, request, &known, &wanted, &reason);
                            let hint = if problem.hint.is_empty() { hint } else { problem.hint.clone() };
                            BuildError::from(Problem { hint, ..problem })
                        };
                        let id = host.image(&wanted).map_err(|failure| missing(failure.message, failure.hint))?;
                        let image = self.base_image(&id);
                        let image = image.map_err(|error| missing(orch_engine::chain(&error), String::new()))?;
                        known.insert(wanted.clone(), image);
                        ids.insert(wanted, id);
                    }
                }
            }
        }
    }

    fn base_image(&self, id: &str) -> Result<BaseImage, orch_engine::image::ImageError> {
        let images = self.engine.images();
        let image = images.find(id)?;
        Ok(BaseImage { config: image.config, platform: image.platform, author: images.author_of(id)? })
    }

    /// Writes the image of the last stage.
    fn write(
        &self,
        plan: &Plan,
        files: &StageFiles,
        tags: &[String],
        results: Option<Vec<SharedStep>>,
        hold: &Hold,
    ) -> Result<Image, StepFailure> {
        let Some(target) = plan.stages.last() else { return Err(StepFailure::new("the Dockerfile has no stage")) };
        hold.add(&files.layers);
        let image = Assembly {
            created: files.history.iter().rev().find_map(|step| step.created.clone()),
            author: Some(target.author.clone()),
            platform: target.platform.clone(),
            config: target.config.clone(),
            history: files.history.clone(),
            build_cache: results.map(exchange::inline).transpose()?,
        };
        Ok(self.engine.images().write_image(image, &files.layers, tags)?)
    }
}
