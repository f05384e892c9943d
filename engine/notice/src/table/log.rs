//! Logs, reports and files that commands copy.

kinds! {
    Warning repeats env_file_sent(shown)
        "{shown} has a file .env, which is sent with it and not stored as a secret";
    Warning repeats file_not_sent(file, why)
        "{file} {why}";
    Warning repeats file_not_synced(container, error)
        "{container}: {error}";
    Warning repeats files_not_sent_to_old_agent()
        "the host runs an older orch, to which no files of the project are sent; run `orch cluster upgrade`";
    Warning repeats folders_not_watched(error)
        "some folders are not watched: {error}";
    Warning repeats former_logs_unreadable(error)
        "cannot read the logs of removed containers: {error}";
    Warning repeats history_missing(hostname, why)
        "the history of node {hostname} is missing: {why}";
    Note repeats hosts_have_own_file(path)
        "the hosts have their own {path}, so this machine's is not sent";
    Warning repeats input_for_first_replica()
        "only the first replica gets standard input; `--index N` selects another one";
    Warning repeats log_missing_in_report(container, error)
        "the log of {container} is missing in the report: {error:#}";
    Warning repeats log_unreadable(name, error)
        "cannot read the log of {name}: {error}";
    Warning repeats mounted_path_not_synced(name, path, target)
        "service {name}: {path} is mounted at {target}: it is not copied";
    Warning repeats report_not_written(error)
        "no report was written: {error:#}";
    Warning repeats sending_failed(error)
        "{error}";
    Warning repeats sent_file_outdated(path)
        "the containers keep their former {path}; `orch up` sends the present one";
    Warning repeats socket_skipped(path)
        "skipped {path}: it is a socket";
    Warning repeats special_file_skipped(path)
        "skipped {path}: it is a pipe or a device";
    Warning repeats summary_not_written(path, error)
        "cannot write the summary to {path}: {error}";
    Warning repeats watch_command_failed(name, command, error)
        "{name}: cannot run `{command}`: {error:#}";
    Warning repeats watch_recreation_failed(error)
        "{error:#}";
    Warning repeats watch_restart_failed(error)
        "cannot restart a container: {error}";
}
