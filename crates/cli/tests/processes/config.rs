//! End-to-end tests of `peerchannel config`. They cover the annotated default file and the precedence of
//! settings.

use std::time::Duration;

use crate::common::{Place, peerchannel, run};

/// Time limit for a command that joins no mesh.
const AT_ONCE: Duration = Duration::from_secs(5);

/// Returns the output of `config show` for a config file, environment variables and options.
fn shown(file: &str, variables: &[(&str, &str)], options: &[&str]) -> String {
    let place = Place::open();
    let mut command = peerchannel(["config", "show", "--config"]);
    command.arg(place.secret("peerchannel.toml", file)).envs(variables.iter().copied()).args(options);
    let ran = run(command, "", AT_ONCE);
    assert!(ran.status.success(), "{file}: {}", ran.stderr);
    ran.stdout
}

/// Returns the line for `key`, as `value # source`.
fn line_of(shown: &str, key: &str) -> String {
    let line = shown.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
    line.unwrap_or("-").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn flags_override_env_and_env_overrides_the_file_for_every_type_of_setting() {
    const FILE: &str = "name = 'file'\nresolver = ['dht']\n[tuning]\nmax_message = 1000\nslow_after = '5s'";
    const VARIABLES: &[(&str, &str)] = &[
        ("PEERCHANNEL_NAME", "variable"),
        ("PEERCHANNEL_RESOLVER", "lan dns:example.org"),
        ("PEERCHANNEL_TUNING", "max_message=2000 trees=off"),
    ];
    const OPTIONS: &[&str] = &["--name=option", "--resolver=static:h:1", "--tuning=max_message=3KB"];
    for (variables, options, key, expected) in [
        (&[][..], &[][..], "name", "\"file\" # file"),
        (VARIABLES, &[][..], "name", "\"variable\" # variable"),
        (VARIABLES, OPTIONS, "name", "\"option\" # command line"),
        (&[][..], &[][..], "resolver", "[\"dht\"] # file"),
        (VARIABLES, &[][..], "resolver", "[\"lan\", \"dns:example.org\"] # variable"),
        (VARIABLES, OPTIONS, "resolver", "[\"static:h:1\"] # command line"),
        (&[][..], &[][..], "max_message", "1000 # file"),
        (VARIABLES, &[][..], "max_message", "2000 # variable"),
        (VARIABLES, OPTIONS, "max_message", "3000 # command line"),
        (VARIABLES, OPTIONS, "trees", "false # variable"),
        (VARIABLES, OPTIONS, "slow_after", "\"5s\" # file"),
        (VARIABLES, OPTIONS, "members_max", "10000 # default"),
        (&[][..], &["--preset=peer-channel"][..], "full_mesh_members_max", "3 # derived from other values"),
        (&[][..], &["--preset=low-power"][..], "low_power_connections", "true # derived from other values"),
        (&[][..], &["--preset=low-power"][..], "no-relay", "true # default"),
        (&[][..], &["--max-neighbors=20"][..], "max-neighbors", "20 # command line"),
        (&[][..], &[][..], "min-neighbors", "6 # default"),
    ] {
        let shown = shown(FILE, variables, options);
        assert_eq!(line_of(&shown, key), expected, "{variables:?} {options:?}\n{shown}");
    }
}

/// Uncommenting any line of the default file sets the value that the line shows.
#[test]
fn every_setting_in_the_default_config_file_can_be_uncommented() {
    let printed = run(peerchannel(["config", "default"]), "", AT_ONCE).stdout;
    shown(&printed, &[], &[]);
    let (options, tuning) = printed.split_once("\n[tuning]\n").unwrap();
    let mut lines = 0;
    for (table, text) in [("", options), ("[tuning]\n", tuning)] {
        for line in text
            .lines()
            .filter_map(|line| line.strip_prefix('#'))
            .filter(|line| !line.starts_with([' ', '#']))
        {
            let line = line.replace("[ADDR:]PORT", "127.0.0.1:9464").replace("ADDR:PORT", "192.0.2.7:4000");
            let line = line.replace("PATTERN[,bytes=SIZE][,age=TIME]", "sensors/#,bytes=1GB,age=30d");
            let line = line.replace("ORIGIN", "https://a.example");
            let line = line.replace("\"ID\"", "\"5f0c9a17d2e4b683\"");
            let line =
                line.replace("\"URL\"", "\"wss://a.example/mesh\"").replace("ADDR[/PREFIX]", "10.0.0.0/8");
            let (key, value) = line.split_once(" = ").unwrap();
            let shown = shown(&format!("{table}{line}\n"), &[], &[]);
            // Credential flags that are false are not shown.
            let expected = match key {
                "open" | "ask-password" => "-".to_owned(),
                _ => format!("{value} # file"),
            };
            assert_eq!(line_of(&shown, key), expected, "{line}\n{shown}");
            lines += 1;
        }
    }
    assert!(lines > 40, "{printed}");
}

#[test]
fn env_var_disables_flag_enabled_in_file() {
    let shown = shown("echo = true\n", &[("PEERCHANNEL_ECHO", "0")], &[]);
    assert_eq!(line_of(&shown, "echo"), "false # variable", "{shown}");
}

#[test]
fn output_of_config_show_is_an_equivalent_config_file() {
    let options =
        ["--open", "--name=ann", "--max-neighbors=20", "--features=trees", "--tuning=retention_bytes=1MB"];
    let first = shown("", &[], &options);
    let second = shown(&first, &[], &[]);
    let values = |shown: &str| {
        // The first line names the file.
        shown
            .lines()
            .skip(1)
            .map(|line| line.split(" #").next().unwrap().trim().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(values(&first), values(&second));
}
