//! Addresses as people type them, and as logs store them.

use jraft_spi::{
    Configuration, ConfigurationChange, Endpoint, EntryPeers, LogEntry, LogId, LogIndex, PeerId,
    Term,
};

fn conf(text: &str) -> Configuration {
    text.parse().unwrap()
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

#[test]
fn whitespace_and_trailing_comma_are_ignored() {
    for text in [" a:1", "a:1 ", "\ta:1\r\n", "\u{feff}a:1", "a:1\u{a0}"] {
        assert_eq!(peer(text).to_string(), "a:1");
        assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), "a:1");
    }
    for text in ["a:1,b:1,", "\u{feff}a:1, b:1, \r\n", "a:1,\nb:1,\n"] {
        assert_eq!(conf(text).to_string(), "a:1,b:1");
    }
    // An unset variable in `$A,$B,$C` must not create a smaller group.
    for text in ["a:1,,c:1", ",b:1,c:1", "a:1,,", ","] {
        let error = text.parse::<Configuration>().unwrap_err();
        assert!(error.to_string().contains("empty member"), "{text}: {error}");
    }
}

#[test]
fn configuration_cannot_list_one_address_in_two_spellings() {
    for (first, second) in [
        ("Node1:1", "node1:1"),
        ("[::1]:1", "[0:0:0:0:0:0:0:1]:1"),
        ("[2001:DB8::A]:1", "[2001:0db8::a]:1"),
        ("[fe80::1%2]:1", "[FE80:0::1%2]:1"),
    ] {
        for suffix in ["", "/learner"] {
            let error = conf(&format!("{first},b:1,{second}{suffix}")).check().unwrap_err();
            let expected = format!("{second} is another spelling of the member {first}");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
    conf("a:1,A:2,A:1:1,[fe80::1%2]:1,[fe80::1%3]:1,[fe80::1]:1").check().unwrap();
}

#[test]
fn change_names_the_spelling_of_the_member() {
    type Change = ConfigurationChange;
    let current = conf("Node1:1,b:1,Node2:1/learner");
    for change in [
        Change::add_peers([peer("node1:1")]),
        Change::add_learners([peer("node2:1")]),
        Change::remove_peers([peer("node1:1")]),
        Change::remove_learners([peer("node2:1")]),
        Change::promote(peer("node2:1")),
        Change::replace(peer("node1:1"), peer("b:1")),
        Change::replace(peer("b:1"), peer("node1:1")),
    ] {
        let error = change.apply(&current).unwrap_err().to_string();
        assert!(error.contains("is another spelling of the member Node"), "{change}: {error}");
    }

    let rename = Change::replace(peer("Node1:1"), peer("node1:1"));
    let renamed = rename.apply(&current).unwrap();
    assert_eq!(renamed, conf("b:1,node1:1,Node2:1/learner"));
    assert_eq!(rename.apply(&renamed).unwrap(), renamed);

    // An earlier release has accepted both spellings.
    let both = conf("a:1,A:1/learner");
    Change::add_peers([peer("b:1")]).apply(&both).unwrap();
    assert_eq!(Change::remove_learners([peer("A:1")]).apply(&both).unwrap(), conf("a:1"));
}

/// SOFAJRaft and earlier releases compare, sort and checksum the text of an address.
#[test]
fn stored_addresses_keep_their_text_and_order() {
    let hosts = [" a", "Node1", "[0:0:0:0:0:0:0:1]", "[::1]", "a", "node1"];
    let peers = hosts.map(|host| PeerId::from(Endpoint::new(host, 8081))).to_vec();
    assert!(peers.is_sorted_by(|left, right| left < right && left != right));
    assert_eq!(peer("Node1:8081").to_string(), "Node1:8081");

    let json = serde_json::to_string(&peers).unwrap();
    assert_eq!(serde_json::from_str::<Vec<PeerId>>(&json).unwrap(), peers);

    let members = EntryPeers { peers, ..EntryPeers::default() };
    let entry = LogEntry::configuration(LogId::new(LogIndex(1), Term(1)), members).with_checksum();
    assert_eq!(entry.checksum, Some(16_433_072_222_429_079_788));
    assert_eq!(LogEntry::decode(&entry.encode()).unwrap(), entry);
}
