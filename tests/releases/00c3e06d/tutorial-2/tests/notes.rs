use notes::{Action, Command, Notes, list};

#[test]
fn duplicate_note_fails() {
    let mut notes = jraft_db::test_app(Notes);
    let add = || Command { user: "ann".into(), action: Action::Add("buy tea".into()) };

    assert_eq!(notes.apply(add()).unwrap(), 1);
    assert!(notes.apply(add()).is_err());
    assert_eq!(notes.read(|db| list(db, "ann")).unwrap(), "buy tea\n");
}
