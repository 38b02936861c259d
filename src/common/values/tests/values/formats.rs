//! How each sort of value is shown.

use ringd_values::Format;

use crate::{bytes, deployment, int, message, metadata, object, pair, shown};

#[test]
fn built_in_kinds_are_yaml() {
    let expected = r#"apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: shop
  creationTimestamp: "2023-11-14T22:13:20Z"
  managedFields:
  - manager: kubectl
    fieldsV1:
      f:spec: {}
spec:
  replicas: 0
  template:
    spec:
      containers:
      - name: web
        image: nginx:1
        resources:
          limits:
            cpu: 500m
        livenessProbe:
          tcpSocket:
            port: http
"#;
    assert_eq!(shown(deployment("nginx:1")).text, expected);
}

#[test]
fn unknown_fields_and_kinds_appear_by_number() {
    let fields = [metadata(&[]), int(90, -1), int(90, 2), pair(91, "a", "b"), bytes(92, [0xff])];
    let expected = "  namespace: shop\n\"90\":\n- -1\n- 2\n\"91\":\n  \"1\": a\n  \"2\": b\n\"92\": /w==\n";
    for kind in ["ConfigMap", "Future"] {
        let text = shown(object("v1", kind, &fields)).text;
        assert!(text.ends_with(expected), "{text}");
    }
}

#[test]
fn other_values_have_their_formats() {
    for (value, format, text) in [
        (
            r#"{"apiVersion":"a.b/v1","kind":"C","d":"e\nf"}"#,
            "kubernetes",
            "apiVersion: a.b/v1\nkind: C\nd: |-\n  e\n  f\n",
        ),
        (
            r#"{"a":[1.10, { }],"a":"\",\\"}"#,
            "json",
            "{\n  \"a\": [\n    1.10,\n    {}\n  ],\n  \"a\": \"\\\",\\\\\"\n}\n",
        ),
        ("{\"a\":", "text", "{\"a\":"),
        ("", "text", ""),
        ("k8s:enc:aescbc:v1:one:\0:\x01", "encrypted", "(encrypted by Kubernetes with aescbc v1, key one, 3 bytes)\n"),
        ("k8s\0", "binary", "00000000  6b 38 73 00                                      |k8s.|\n"),
    ] {
        let decoded = shown(value);
        assert_eq!((decoded.format.name(), &*decoded.text), (format, text));
    }
}

#[test]
fn values_beyond_the_limits_are_shown_as_stored() {
    let nested = |field| (0..2000).fold(Vec::new(), |inner, _| bytes(field, inner));
    let schema = message(2, &[message(7, &[message(4, &[bytes(1, nested(28))])])]);
    assert_eq!(shown(object("apiextensions.k8s.io/v1", "CustomResourceDefinition", &[schema])).format, Format::Binary);
    assert!(shown(object("v1", "Future", &[nested(2)])).text.lines().count() < 100);

    assert_eq!(shown(object("v1", "Endpoints", &[bytes(2, "").repeat(200_001)])).format, Format::Binary);
    assert_eq!(shown("[".repeat(100_000) + &"]".repeat(100_000)).format, Format::Text);
}

#[test]
fn schemas_in_protobuf_have_their_forms_of_json() {
    let maximum = [&[9 << 3 | 1][..], &1.5_f64.to_le_bytes()].concat();
    let items = message(24, &[message(1, &[bytes(5, "string")])]);
    let schema = message(1, &[message(8, &[bytes(1, "[]")]), maximum, items, message(30, &[int(1, 0)])]);
    let spec = message(2, &[message(5, &[schema])]);

    let text = shown(object("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition", &[spec])).text;
    let lines: Vec<&str> = text.lines().skip(5).map(str::trim).collect();
    assert_eq!(lines, ["default: []", "maximum: 1.5", "items:", "type: string", "additionalProperties: false"]);
}
