//! The part of a Dockerfile up to one instruction, for a shell at this place.

use orch_oci::ImageConfig;

use crate::instruction::{Command, Instruction, Kind, Run};
use crate::parse::Dockerfile;
use crate::plan::{Action, Lines, Network, Plan};

/// Its text in the plan, which is not shown.
const SHELL_TEXT: &str = "shell";

impl Dockerfile {
    /// The instructions up to that which begins at this line, without it if `before`, and a command that stands for the shell:
    /// [`take_shell`] removes it from the plan. `FROM` stands for what comes with its image. `None` if no stage has such a line.
    #[must_use]
    pub fn up_to(&self, line: u32, before: bool) -> Option<Self> {
        let is_here = |instruction: &Instruction| instruction.lines.first == line;
        let stage =
            self.stages.iter().position(|stage| stage.lines.first == line || stage.instructions.iter().any(is_here))?;
        let mut part = self.clone();
        part.stages.truncate(stage + 1);
        let instructions = &mut part.stages.last_mut()?.instructions;
        let count = instructions.iter().position(is_here).map_or(0, |at| at + usize::from(!before));
        instructions.truncate(count);
        instructions.push(Instruction {
            lines: Lines { first: line, last: line },
            keyword: "RUN".into(),
            text: SHELL_TEXT.into(),
            kind: Kind::Run(Run {
                command: Command::Exec(vec![SHELL_TEXT.into()]),
                documents: Vec::new(),
                mounts: Vec::new(),
                network: Network::Default,
                privileged: false,
            }),
        });
        Some(part)
    }
}

/// Removes the command that [`Dockerfile::up_to`] has added. Returns the settings of an image that runs a shell there: with all variables
/// that a command would see, those of build arguments, too.
pub fn take_shell(plan: &mut Plan) -> Option<ImageConfig> {
    let stage = plan.stages.last_mut()?;
    let Some(Action::Run(run)) = stage.steps.pop()?.action else { return None };
    let shell = stage.config.shell.first().cloned().unwrap_or_else(|| "/bin/sh".into());
    Some(ImageConfig {
        env: run.env.into_iter().map(|(name, value)| format!("{name}={value}")).collect(),
        working_dir: run.working_dir,
        user: run.user,
        cmd: vec![shell],
        ..ImageConfig::default()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::evaluate::{Evaluation, Request, evaluate};
    use crate::parse::parse;

    const TEXT: &str = "FROM scratch AS one
ARG A=1
WORKDIR /one
RUN first
FROM one
SHELL [\"/bin/bash\", \"-c\"]
ENV B=2
RUN second
USER me
FROM scratch
COPY x y
";

    fn at(line: u32, before: bool) -> Option<(usize, String)> {
        let part = parse(TEXT.as_bytes()).unwrap().up_to(line, before)?;
        let Ok(Evaluation::Plan { mut plan, .. }) = evaluate(&part, &Request::default(), &BTreeMap::new()) else {
            panic!("no plan")
        };
        let config = take_shell(&mut plan)?;
        let env: Vec<&str> = config.env.iter().map(String::as_str).filter(|pair| !pair.starts_with("PATH")).collect();
        let steps = plan.stages.iter().map(|stage| stage.steps.len()).sum();
        Some((steps, format!("{} in {} as {:?}: {}", config.cmd[0], config.working_dir, config.user, env.join(" "))))
    }

    #[test]
    fn shell_has_the_settings_of_its_place() {
        assert_eq!(at(4, true), Some((2, "/bin/sh in /one as \"\": A=1".into())));
        assert_eq!(at(8, false), Some((6, "/bin/bash in /one as \"\": A=1 B=2".into())));
        assert_eq!(at(9, false), Some((7, "/bin/bash in /one as \"me\": A=1 B=2".into())));
        assert_eq!(at(10, false), Some((0, "/bin/sh in / as \"\": ".into())));
        assert_eq!(at(99, false), None);
    }
}
