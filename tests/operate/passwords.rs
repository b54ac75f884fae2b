//! The command line never repeats a password, wherever the user has put it.

use tokio::process::Command;

use crate::command_line::run_err;
use crate::{Shop, text};

const LOCATIONS: [&str; 8] = [
    "postgres://shop:sesame@db/shop",
    "postgres://shop:sesame#sesame@db/shop",
    "postgres://shop@eu:sesame@db/shop",
    "postgres://db/shop?password=sesame",
    "host=db password=sesame",
    "host=db password=sesame:sesame",
    r#"host=db password = 'a\' "sesame'"#,
    "host=db.example.com password=sesame-sesame-sesame-sesame",
];

#[tokio::test(flavor = "multi_thread")]
async fn errors_omit_the_password_of_any_argument() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = shop.address(0);
    let mut leaks = Vec::new();
    for location in LOCATIONS {
        for arguments in [
            &[location][..],
            &["members", location],
            &["members", &format!("--wait={location}")],
            &["replay", location],
            &["members", "--node", location],
            &["ping", location],
        ] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
            let output =
                command.args(arguments).env("TELLWIRE_NODE", &node).output().await.unwrap();
            let error = text(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{arguments:?}: {error}");
            if error.contains("sesa") {
                leaks.push(error);
            }
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
    assert!(run_err(&["replay", LOCATIONS[0]]).await.1.contains("@db/shop"));
}

#[tokio::test]
async fn errors_and_help_omit_the_password_of_a_variable() {
    for argument in ["members", "--help"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        command.arg(argument).env("TELLWIRE_NODE", "host=db password=sesame");
        let output = command.output().await.unwrap();
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(!printed.is_empty() && !printed.contains("sesame"), "{printed}");
    }
}
