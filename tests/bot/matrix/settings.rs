//! Wrong settings, and tokens that stop working.

use botmesh::provider::{Provider, conformance};
use support::matrix_api::Fault;

use super::*;

#[tokio::test]
async fn mx6_settings_are_accepted_as_people_paste_them() {
    let api = MatrixApi::start().await;
    for (url, token) in [
        (format!(" {}/\n", api.url), format!("{TOKEN}\n")),
        (format!("{}/_matrix/client/v3", api.url), format!("Bearer {TOKEN}")),
    ] {
        let matrix = Matrix::new("mx", url, token);
        assert_eq!(matrix.validate(), Ok(()));
        assert!(!format!("{matrix:?}").contains(TOKEN));
        conformance::provider(&matrix, &[]).await;
    }
    assert_eq!(Matrix::new("mx", "matrix.example.org:8448", TOKEN).validate(), Ok(()));
    let valid = || provider(&api);
    for (matrix, problem) in [
        (Matrix::new("mx", &api.url, " "), "`token` is empty"),
        (Matrix::new("mx", &api.url, "access token: x"), "the access token alone"),
        (Matrix::new("mx", "", TOKEN), "`homeserver` is not a base URL"),
        (Matrix::new("mx", "@bot:hs.example", TOKEN), "`homeserver` is not a base URL"),
        (valid().invitations_from(["@ann"]), "contains \"@ann\""),
        (valid().invitations_from(["*"]), "contains \"*\""),
        (valid().invitations_from(["ann:localhost"]), "contains \"ann:localhost\""),
        (valid().command_prefix(""), "`command_prefix` is empty"),
    ] {
        let error = matrix.validate().unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}

#[tokio::test]
async fn mx6_a_wrong_token_or_url_is_reported_once_with_its_fix() {
    let check = async |token: &str, fault: Option<Fault>, fix: &str| {
        let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
        fault.into_iter().for_each(|fault| api.fail("", usize::MAX, fault));
        let replica = Replica::launch(&hub, Matrix::new("mx", &api.url, token), |bot| bot).await;
        until("the replica tries again", async || api.requests("").len() >= 2).await;
        replica.bot.stop().await.unwrap();
        let error = replica.only_error().await;
        assert!(error.contains(fix) && !error.contains(token), "{error}");
        assert_eq!(api.requests("").len(), 2);
    };
    let website = Fault { status: 404, body: "<html>".into(), ..Fault::default() };
    tokio::join!(
        check("syt_wrong_token", None, "set the new token on every replica"),
        check(TOKEN, Some(website), ".well-known/matrix/client"),
        check(TOKEN, Some(Fault::error(401, "M_USER_LOCKED")), "administrator to restore it"),
    );
}

#[tokio::test]
async fn mx6_no_message_is_lost_while_the_token_is_rejected() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    let first = Replica::start(&hub, provider(&api)).await;
    api.fail("", usize::MAX, Fault::error(401, "M_UNKNOWN_TOKEN"));
    assert!(first.only_error().await.contains("was revoked"));
    api.says(&room, "meanwhile");
    first.bot.stop().await.unwrap();
    api.clear_faults();
    let _second = Replica::start(&hub, provider(&api)).await;
    assert_shown(&api, &room, &["re meanwhile"]).await;
}
