//! What other tools write, small, and the hosts in it.

use super::*;
use anyhow::{Result, ensure};
use std::net::IpAddr;

/// One host a line: name, ssh, node address, listen address, site, region, provider, cores, MiB.
fn check(kind: &str, text: &str) -> Result<String> {
    let line = |host: &Host| {
        let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
        let ip = |ip: Option<IpAddr>| ip.map_or("-".into(), |ip| ip.to_string());
        let user = text(&host.user);
        let (cores, memory) = (host.cores.unwrap_or(0), host.memory_mib.unwrap_or(0));
        let (address, listen) = (ip(host.node_address), ip(host.node_listen));
        let (site, region, provider) = (text(&host.site), text(&host.region), text(&host.provider));
        format!(
            "{} {user}@{} {address} {listen} {site} {region} {provider} {cores} {memory}",
            host.name, host.host
        )
    };
    let imported = import(kind, text, Some("me"))?;
    ensure!(!imported.hosts.is_empty(), "no hosts found: {}", wanted(kind));
    let left_out = imported.unreachable.iter().map(|name| format!("{name} has no address"));
    Ok(imported.hosts.iter().map(line).chain(left_out).collect::<Vec<_>>().join("\n"))
}

/// The error of a failed import, as the user sees it.
fn rejection(kind: &str, text: &str) -> String {
    format!("{:#}", check(kind, text).unwrap_err())
}

/// What was said of a file.
fn notes(kind: &str, text: &str) -> String {
    import(kind, text, Some("me")).unwrap().notes.join("\n")
}

#[test]
fn csv_columns_are_the_keys() {
    let text = "name,host,user,site,cores,labels\n# mine\na b,h1,me,\"Frankfurt, Main\",4,x;y\nc,h2,,,,\n";
    assert_eq!(check("csv", text).unwrap(), "a-b me@h1 - - Frankfurt,-Main - - 4 0\nc -@h2 - - - - - 0 0");
    assert_eq!(
        rejection("csv", "name\na"),
        "line 1: missing column 'host'; expected a header such as name,host,user,site,region"
    );
    assert_eq!(rejection("csv", "name,host\na"), "line 2: 1 cells; the header has 2");
    // As spreadsheets write numbers.
    assert_eq!(
        check("csv", "name,host,cores,memory_mib\na,b,4.0,1.6E+04").unwrap(),
        "a -@b - - - - - 4 16000"
    );
    assert_eq!(
        rejection("csv", "name,host,cores\na,b,x"),
        "line 2: cores: 'x' is not allowed; expected a whole number"
    );
    assert_eq!(rejection("csv", "name,host"), "no hosts found: no line below the header");
    assert_eq!(check("csv", "\u{feff}name,host\r\na,b\r\n").unwrap(), "a -@b - - - - - 0 0");
}

#[test]
fn terraform_in_both_of_its_forms() {
    let shown = r#"{"values":{"root_module":{"resources":[{"type":"aws_eip","name":"e","values":{"public_ip":"9.9.9.9"}},
        {"type":"aws_instance","name":"node","index":0,"values":{"public_ip":"1.2.3.4","private_ip":"10.0.0.4",
        "availability_zone":"eu-central-1a","tags":null}}],"child_modules":[{"resources":[{"type":"google_compute_instance",
        "name":"g","values":{"name":"g1","zone":"europe-west3-c","network_interface":[{"network_ip":"10.0.0.5",
        "access_config":[{"nat_ip":"1.2.3.5"}]}]}}]}]}}}"#;
    assert_eq!(
        check("terraform", shown).unwrap(),
        "g1 -@1.2.3.5 1.2.3.5 10.0.0.5 europe-west3-c europe-west3 google 0 0\n\
         node-0 -@1.2.3.4 1.2.3.4 10.0.0.4 eu-central-1a eu-central-1 aws 0 0"
    );
    let state = r#"{"version":4,"resources":[{"type":"digitalocean_droplet","name":"d","instances":[
        {"attributes":{"ipv4_address":"5.5.5.5","name":"d","region":"fra1","vcpus":2}},
        {"attributes":{"ipv4_address":"5.5.5.6","name":"d","region":"fra1","vcpus":2}}]}]}"#;
    assert_eq!(
        check("terraform", state).unwrap(),
        "d -@5.5.5.5 5.5.5.5 - fra1 fra1 digitalocean 2 0\nd-2 -@5.5.5.6 5.5.5.6 - fra1 fra1 digitalocean 2 0"
    );
    assert!(rejection("terraform", "{}").starts_with("no hosts found: no resource with a public_ip"));
    assert!(rejection("terraform", "{").starts_with("invalid JSON: "));
}

#[test]
fn machines_without_an_address_are_named() {
    let shown = r#"{"resources":[{"type":"aws_instance","name":"in","values":{"private_ip":"10.0.0.4"}},
        {"type":"aws_instance","name":"out","values":{"public_ip":"1.2.3.4"}}]}"#;
    let expected = "out -@1.2.3.4 1.2.3.4 - - - aws 0 0\nin has no address";
    assert_eq!(check("terraform", shown).unwrap(), expected);
    let nodes = r#"{"items":[{"metadata":{"name":"k1"}},{"metadata":{"name":"k2"},
        "status":{"addresses":[{"type":"InternalIP","address":"10.0.0.1"}]}}]}"#;
    assert_eq!(check("kubectl", nodes).unwrap(), "k2 -@10.0.0.1 10.0.0.1 - - - - 0 0\nk1 has no address");
    let fabric = r#"[{"Name":"f1","Management IP":""},{"Name":"f2","Management IP":"1.1.1.1"}]"#;
    assert_eq!(check("fablib", fabric).unwrap(), "f2 -@1.1.1.1 1.1.1.1 - - - fabric 0 0\nf1 has no address");
}

#[test]
fn kubectl_cloudlab_fablib_and_the_emulator() {
    let nodes = r#"{"items":[{"kind":"Node","metadata":{"name":"k1","labels":{"topology.kubernetes.io/zone":"z1"}},
        "spec":{"providerID":"gce://x"},"status":{"capacity":{"cpu":"4","memory":"16384Ki"},"addresses":[
        {"type":"InternalIP","address":"10.0.0.1"},{"type":"ExternalIP","address":"7.7.7.7"}]}}]}"#;
    assert_eq!(check("kubectl", nodes).unwrap(), "k1 -@7.7.7.7 7.7.7.7 10.0.0.1 z1 - gce 4 16");
    let manifest = r#"<rspec type="manifest"><node client_id="n1" component_manager_id="urn:publicid:IDN+utah.cloudlab.us+authority+cm">
        <services><login authentication="ssh-keys" hostname='h1.utah' port="22" username="me"/>
        <login hostname="h1.utah" port="22" username="you"/></services></node><node client_id="n2"/></rspec>"#;
    assert_eq!(
        check("cloudlab", manifest).unwrap(),
        "n1 me@h1.utah - - utah.cloudlab.us - cloudlab 0 0\nn2 has no address"
    );
    let fabric = r#"[{"Name":"f1","Site":"STAR","Username":"ubuntu","Management IP":"2001:db8::1","Cores":2,"RAM":8}]"#;
    assert_eq!(check("fablib", fabric).unwrap(), "f1 ubuntu@2001:db8::1 2001:db8::1 - STAR - fabric 2 8192");
    let made = r#"{"nodes":[{"name":"n1","address":"198.18.0.1","site":"fra","area":"eu"}]}"#;
    assert_eq!(check("emulator", made).unwrap(), "n1 -@198.18.0.1 198.18.0.1 - fra eu emulator 0 0");
}

#[test]
fn a_table_is_read_as_spreadsheets_write_it() {
    let right = "fra1 -@h1 - - frankfurt - - 4 0\nnyc1 -@h2 - - - - - 0 0";
    for text in [
        "name;host;site;cores\r\nfra1;h1;frankfurt;4,0\r\nnyc1;h2;;\r\n",
        "sep=;\nname;host;site;cores\nfra1;h1;frankfurt;4\nnyc1;h2;;\n",
        "Name\tHost\tSite\tCores\nfra1\th1\tfrankfurt\t4.0\nnyc1\th2\t\t\n",
        "name,host,site,cores,\r\nfra1,h1,frankfurt,4,\r\n,,,,\r\nnyc1,h2,,,\r\n,,,,\r\n",
        "name,host,site,cores\rfra1,h1,frankfurt,4\rnyc1,h2,-,n/a\r",
    ] {
        assert_eq!(check("csv", text).unwrap(), right, "{text:?}");
        assert_eq!(notes("csv", text), "", "{text:?}");
    }
    let text = "Our hosts,,,\n,,,\nname,host,bought by,site\nfra1,h1,\"me,\n\"\"I\"\"\",frankfurt\nnyc1,h2\n";
    assert_eq!(check("csv", text).unwrap(), right.replace(" 4 ", " 0 "));
    assert_eq!(
        notes("csv", text),
        "line 3: ignored the lines above this header\n\
         line 3: ignored column 'bought by': not an inventory key\n\
         line 6: fewer cells than the header; treating the missing cells as empty"
    );
    assert_eq!(
        check("csv", "name,host\n,h1\nb,").unwrap(),
        "h1 -@h1 - - - - - 0 0\nline 3: 'b' has no address"
    );
    let logins = "name,host,user\na,me@h1,\nb,me@h2,you\n";
    assert_eq!(check("csv", logins).unwrap(), "a me@h1 - - - - - 0 0\nb you@h2 - - - - - 0 0");
    let error = |text: &str| rejection("csv", text);
    assert!(error("name,host\n\"a,h\n").starts_with("line 2: unclosed quote"));
    assert_eq!(error("name,host,host\na,b,c"), "line 1: duplicate column 'host'; remove one");
}

#[test]
fn a_name_in_other_letters_gives_way_to_the_address() {
    let text = "name,host\nМосква 1,a.example.org\nКазань 1,b.example.org\nKöln,c.example.org\n";
    let names = ["a.example.org", "b.example.org", "K-ln"];
    let imported = import("csv", text, None).unwrap();
    assert_eq!(imported.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>(), names);
    assert_eq!(imported.notes[0], "name 'Москва 1' was changed to 'a.example.org'");
}

#[test]
fn of_several_logins_only_the_users_own_is_taken() {
    let manifest = |users: &[&str]| {
        let login = |user: &&str| format!(r#"<login hostname="h1" port="22" username="{user}"/>"#);
        let logins: String = users.iter().map(login).collect();
        format!(
            r#"<rspec><!-- <node client_id="old"/> --><node client_id="n1"><services>{logins}</services></node></rspec>"#
        )
    };
    let right = "n1 me@h1 - - - - cloudlab 0 0";
    assert_eq!(check("cloudlab", &manifest(&["chief", "me"])).unwrap(), right);
    assert_eq!(check("cloudlab", &manifest(&["chief"])).unwrap(), right.replace("me", "chief"));
    let others = manifest(&["chief", "you"]);
    assert_eq!(check("cloudlab", &others).unwrap(), right.replace("me", "-"));
    assert_eq!(
        notes("cloudlab", &others),
        "n1: user not set: found logins for chief, you; choose one with --user"
    );
}

/// A state file with these resources: type, name, attributes.
fn state(resources: &[(&str, &str, &str)]) -> String {
    let resource = |(kind, name, attributes): &(&str, &str, &str)| {
        let (mode, kind) = kind.strip_prefix("data.").map_or(("managed", *kind), |kind| ("data", kind));
        format!(
            r#"{{"mode":"{mode}","type":"{kind}","name":"{name}","instances":[{{"attributes":{{{attributes}}}}}]}}"#
        )
    };
    format!(
        r#"{{"version":4,"resources":[{}]}}"#,
        resources.iter().map(resource).collect::<Vec<_>>().join(",")
    )
}

#[test]
fn a_zone_that_every_region_has_is_a_site_with_its_region() {
    let sites = |kind: &str, text: &str| -> Vec<String> {
        import(kind, text, None).unwrap().hosts.into_iter().filter_map(|host| host.site).collect()
    };
    let azure = "azurerm_linux_virtual_machine";
    let machines = state(&[
        (azure, "a", r#""public_ip_address":"1.2.3.4","location":"northeurope","zone":"1""#),
        (azure, "b", r#""public_ip_address":"1.2.3.5","location":"westus2","zone":"1""#),
        (azure, "c", r#""public_ip_address":"1.2.3.6","location":"westus","zone":"""#),
        (
            "openstack_compute_instance_v2",
            "d",
            r#""access_ip_v4":"1.2.3.7","region":"one","availability_zone":"nova""#,
        ),
        (
            "aws_instance",
            "e",
            r#""public_ip":"1.2.3.8","region":"eu-west-1","availability_zone":"eu-west-1a""#,
        ),
    ]);
    assert_eq!(
        sites("terraform", &machines),
        ["northeurope-1", "westus2-1", "westus", "one-nova", "eu-west-1a"]
    );
    let node = r#"{"kind":"Node","metadata":{"name":"k","labels":{"topology.kubernetes.io/region":"westus",
        "topology.kubernetes.io/zone":"0"}},"status":{"addresses":[{"type":"InternalIP","address":"10.0.0.1"}]}}"#;
    assert_eq!(sites("kubectl", node), ["westus-0"]);
}

#[test]
fn only_machines_that_terraform_made_become_hosts() {
    let text = state(&[
        ("aws_instance", "a", r#""public_ip":"1.2.3.4","private_ip":"10.0.0.4""#),
        ("aws_spot_instance_request", "b", r#""public_ip":"1.2.3.4""#),
        ("data.aws_instance", "gate", r#""public_ip":"1.2.3.5""#),
        ("google_sql_database_instance", "orders", r#""name":"orders","public_ip_address":"1.2.3.6""#),
        ("aws_vpc", "net", r#""cidr_block":"10.0.0.0/8""#),
    ]);
    assert_eq!(check("terraform", &text).unwrap(), "a -@1.2.3.4 1.2.3.4 10.0.0.4 - - aws 0 0");
    assert_eq!(
        notes("terraform", &text),
        "b: skipped: 1.2.3.4 is also the address of a\n\
         skipped because they are Terraform data sources: aws_instance.gate\n\
         skipped because they are not of a known machine type: google_sql_database_instance.orders"
    );
}

#[test]
fn machines_are_reached_from_outside() {
    let text = state(&[
        ("aws_instance", "a", r#""id":"i-1","public_ip":"","private_ip":"10.0.0.4""#),
        ("aws_eip", "a", r#""instance":"i-1","public_ip":"1.2.3.4""#),
        (
            "openstack_compute_instance_v2",
            "b",
            r#""access_ip_v4":"10.0.0.5","network":[{"fixed_ip_v4":"10.0.0.5"}]"#,
        ),
        ("openstack_networking_floatingip_v2", "b", r#""fixed_ip":"10.0.0.5","address":"1.2.3.5""#),
        (
            "google_compute_instance",
            "c",
            r#""network_interface":[{"network_ip":"10.1.0.6","access_config":[]},
            {"network_ip":"10.0.0.6","access_config":[{"nat_ip":"1.2.3.6"}]}]"#,
        ),
        (
            "hcloud_server",
            "d",
            r#""ipv4_address":"","ipv6_address":"2001:db8::7","network":[{"ip":"10.0.0.7"}]"#,
        ),
        ("openstack_compute_instance_v2", "e", r#""access_ip_v4":"10.0.0.8""#),
    ]);
    assert_eq!(
        check("terraform", &text).unwrap(),
        "a -@1.2.3.4 1.2.3.4 10.0.0.4 - - aws 0 0\n\
         b -@1.2.3.5 1.2.3.5 10.0.0.5 - - openstack 0 0\n\
         c -@1.2.3.6 1.2.3.6 10.0.0.6 - - google 0 0\n\
         d -@2001:db8::7 2001:db8::7 - - - hcloud 0 0\n\
         e -@10.0.0.8 10.0.0.8 - - - openstack 0 0"
    );
    assert_eq!(
        notes("terraform", &text),
        "only private addresses found, reachable only from their own network: e"
    );
}

#[test]
fn outputs_of_terraform_are_addresses() {
    let two = |first: &str, second: &str| {
        format!("{first} -@1.2.3.4 1.2.3.4 - - - - 0 0\n{second} -@1.2.3.5 1.2.3.5 - - - - 0 0")
    };
    let all = r#"{"inside":{"value":["10.0.0.4"]},"ips":{"value":["1.2.3.4","1.2.3.5"]},"net":{"value":"1.2.0.0/16"}}"#;
    assert_eq!(check("terraform", all).unwrap(), two("ips-0", "ips-1"));
    assert!(notes("terraform", all).starts_with(
        "skipped private addresses because others are available: 10.0.0.4\ntreating each address"
    ));
    assert_eq!(check("terraform", r#"{"fra":"1.2.3.4","nyc":"1.2.3.5"}"#).unwrap(), two("fra", "nyc"));
    let objects = r#"[{"name":"fra","ip":"1.2.3.4"},{"name":"nyc","public_ip":"1.2.3.5"}]"#;
    assert_eq!(check("terraform", objects).unwrap(), two("fra", "nyc"));
}

#[test]
fn pods_are_no_hosts() {
    let pods = r#"{"items":[{"kind":"Pod","metadata":{"name":"p"},"status":{"podIP":"10.0.0.1"}}]}"#;
    assert!(rejection("kubectl", pods).starts_with("no hosts found: no item of kind Node"));
    assert!(notes("kubectl", pods).starts_with("skipped items of kind Pod; only nodes are imported"));
}

#[test]
fn spaces_comments_joined_files_and_stopped_instances_are_not_misread() {
    let hosts = |kind, text: &str| {
        let hosts = import(kind, text, None).unwrap().hosts;
        Vec::from_iter(hosts.iter().map(|it| format!("{}/{}", it.host, it.site.as_deref().unwrap_or(""))))
            .join(" ")
    };
    assert_eq!(hosts("csv", "name, host, site, region\na, a.example, \"Ulm, DE\"\n"), "a.example/Ulm,-DE");
    assert_eq!(
        hosts("csv", "name,host\n# was,\"old\na,a.example\n# was,\"older\nb,b.example"),
        "a.example/ b.example/"
    );
    assert_eq!(
        hosts("csv", "name,host\na,a.example\n\u{feff}Name,Host\nb,b.example\nc,None"),
        "a.example/ b.example/"
    );
    assert!(
        rejection("csv", "name,host\na,a.example\nhost,name\nb.example,b")
            .contains("line 3: a second header")
    );
    assert_eq!(hosts("list", "Host\n192.0.2.1\nNone\nHost\n192.0.2.2"), "192.0.2.1/ 192.0.2.2/");
    let manifest = |host| {
        format!(
            r#"<?xml version="1.0"?><rspec><node client_id="{host}"><login hostname="{host}"/></node></rspec>"#
        )
    };
    assert_eq!(hosts("cloudlab", &["a", "b"].map(manifest).join("\n")), "a/ b/");
}
