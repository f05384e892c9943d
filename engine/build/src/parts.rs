//! Digests of the inputs of a step.

use orch_engine::image::Digest;

use crate::key::Key;

/// Digests of a step's inputs beside the files below it. `None`: unknown before the step runs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Parts {
    /// Includes the files of the stages that the step reads.
    pub(crate) layers: Option<Digest>,
    /// Includes the recipes of those stages instead, so they need not be built.
    pub(crate) recipe: Option<Digest>,
}

impl Parts {
    /// The digests of a step whose recipe alone is known.
    pub(crate) fn from_recipe(recipe: Digest) -> Self {
        Self { layers: None, recipe: Some(recipe) }
    }

    /// The digests to look for, the exact one first.
    pub(crate) fn all(&self) -> impl Iterator<Item = Digest> {
        self.layers.into_iter().chain(self.recipe.filter(|recipe| self.layers != Some(*recipe)))
    }

    /// Drops the digest that relies on recipes.
    pub(crate) fn exact(self) -> Self {
        Self { recipe: self.layers, ..self }
    }

    /// The recipe of the files after the step.
    pub(crate) fn after(&self, below: Option<Digest>) -> Option<Digest> {
        let (below, own) = below.zip(self.recipe)?;
        let mut key = Key::new("recipe");
        key.digest(Some(below)).digest(Some(own));
        Some(key.finish())
    }
}
