//! `--change`: single Dockerfile instructions applied to an image's configuration.

use orch_dockerfile::evaluate::change::Change;
use orch_oci::ImageConfig;

/// An invalid instruction.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid change {instruction:?}: {reason}")]
pub struct ChangeError {
    pub instruction: String,
    pub reason: String,
}

/// Applies instructions of the form `INSTRUCTION arguments` to a configuration, in order.
///
/// # Errors
/// When an instruction is invalid, or changes more than the configuration.
pub fn apply_changes(mut config: ImageConfig, changes: &[impl AsRef<str>]) -> Result<ImageConfig, ChangeError> {
    for text in changes.iter().map(AsRef::as_ref) {
        let change = Change::parse(text, &config).map_err(|problem| {
            let hint = if problem.hint.is_empty() { String::new() } else { format!("; {}", problem.hint) };
            ChangeError { instruction: text.to_owned(), reason: problem.message + &hint }
        })?;
        change.apply(&mut config);
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(changes: &[&str]) -> serde_json::Value {
        serde_json::to_value(apply_changes(ImageConfig::default(), changes).unwrap()).unwrap()
    }

    #[test]
    fn changes_give_the_same_configuration_as_docker() {
        let config = applied(&[
            r#"CMD ["nginx", "-g", "daemon off;"]"#,
            "entrypoint /start --now",
            r#"ENV A=1 B="two words" C=a\ b"#,
            "ENV D four five",
            "ENV A=2",
            "WORKDIR /srv",
            "WORKDIR app/../www",
            "USER 33:33",
            "EXPOSE 80 443/tcp 53/UDP 8000-8002",
            r#"LABEL maintainer="me" x=1"#,
            r#"VOLUME ["/data"]"#,
            "VOLUME /a /b",
            "STOPSIGNAL SIGQUIT",
            "HEALTHCHECK --interval=1m30s --timeout=500ms --retries=3 CMD curl -f http://localhost/ || exit 1",
        ]);
        assert_eq!(
            config,
            serde_json::json!({
                "User": "33:33",
                "ExposedPorts": {"80/tcp": {}, "443/tcp": {}, "53/udp": {}, "8000/tcp": {}, "8001/tcp": {}, "8002/tcp": {}},
                "Env": ["A=2", "B=two words", "C=a b", "D=four five"],
                "Entrypoint": ["/bin/sh", "-c", "/start --now"],
                "Cmd": ["nginx", "-g", "daemon off;"],
                "Healthcheck": {
                    "Test": ["CMD-SHELL", "curl -f http://localhost/ || exit 1"],
                    "Interval": 90_000_000_000_u64, "Timeout": 500_000_000, "Retries": 3,
                },
                "Volumes": {"/data": {}, "/a": {}, "/b": {}},
                "WorkingDir": "/srv/www",
                "Labels": {"maintainer": "me", "x": "1"},
                "StopSignal": "SIGQUIT",
            })
        );
        assert_eq!(applied(&["HEALTHCHECK NONE"])["Healthcheck"]["Test"], serde_json::json!(["NONE"]));
        assert_eq!(applied(&["HEALTHCHECK CMD [\"a\"]"])["Healthcheck"]["Test"], serde_json::json!(["CMD", "a"]));
    }

    #[test]
    fn changes_see_the_variables_of_the_image_and_of_earlier_changes() {
        let image = ImageConfig { env: vec!["PATH=/bin".into()], ..ImageConfig::default() };
        let changes = ["ENV PATH=/x:$PATH APP=/app", "WORKDIR $APP/src", r"LABEL a=${UNSET:-none} b=\$APP"];
        let config = apply_changes(image, &changes).unwrap();
        assert_eq!(config.env, ["PATH=/x:/bin", "APP=/app"]);
        assert_eq!(config.working_dir, "/app/src");
        assert_eq!((config.labels["a"].as_str(), config.labels["b"].as_str()), ("none", "$APP"));
        let imported = applied(&["ENV PATH=/x:$PATH"]);
        assert!(imported["Env"][0].as_str().unwrap().starts_with("PATH=/x:/usr/local/sbin:"));
    }

    #[test]
    fn invalid_change_is_refused() {
        for bad in [
            "",
            "CMD",
            "RUN x",
            "FROM x",
            "EXPOSE http",
            "EXPOSE 9-8",
            "EXPOSE 1/icmp",
            "ENV A",
            "LABEL =x",
            "ENV A=1 B",
            "ENV A=\"x",
            "ENV A=$B",
            "SHELL [\"x\"]",
            "USER a\nUSER b",
            "HEALTHCHECK",
            "HEALTHCHECK curl",
            "HEALTHCHECK --interval=x CMD a",
            "HEALTHCHECK --foo=1 CMD a",
            "VOLUME [1]",
        ] {
            assert!(apply_changes(ImageConfig::default(), &[bad]).is_err(), "{bad:?} was accepted");
        }
    }
}
