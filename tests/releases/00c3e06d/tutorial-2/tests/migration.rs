use notes::{Action, Command, Notes, list};

#[test]
fn old_note_can_be_finished() {
    let mut notes = jraft_db::test_app_at(Notes, 1);
    let command = |action| Command { user: "ann".into(), action };
    notes.apply(command(Action::Add("buy tea".into()))).unwrap();
    assert_eq!(notes.read(|db| list(db, "ann")).unwrap(), "buy tea\n");

    notes.migrate(2).unwrap();
    notes.apply(command(Action::Finish("buy tea".into()))).unwrap();
    assert_eq!(notes.read(|db| list(db, "ann")).unwrap(), "buy tea (done)\n");
}
