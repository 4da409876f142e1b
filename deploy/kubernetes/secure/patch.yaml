# Replaces --insecure with TLS and authentication. The two TLS secrets have the keys that cert-manager writes.
- {op: test, path: /spec/template/spec/containers/0/args/0, value: --insecure}
- {op: remove, path: /spec/template/spec/containers/0/args/0}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --admin-password-file=/run/plait/admin/password}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-cert=/run/plait/tls/tls.crt}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-key=/run/plait/tls/tls.key}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --peer-tls-cert=/run/plait/peer-tls/tls.crt}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --peer-tls-key=/run/plait/peer-tls/tls.key}
- {op: add, path: /spec/template/spec/containers/0/args/-, value: --peer-tls-ca=/run/plait/peer-tls/ca.crt}
# For the CLI in the pod
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: PLAIT_SERVER, value: "plaits://$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4150"}
- {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: PLAIT_TLS_CA, value: /run/plait/tls/ca.crt}}
- {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: PLAIT_USER, value: admin}}
- {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: PLAIT_PASSWORD_FILE, value: /run/plait/admin/password}}
- {op: add, path: /spec/template/metadata/annotations/prometheus.io~1scheme, value: https}
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: admin, mountPath: /run/plait/admin, readOnly: true}
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: tls, mountPath: /run/plait/tls, readOnly: true}
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: peer-tls, mountPath: /run/plait/peer-tls, readOnly: true}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: admin, secret: {secretName: plait-admin, defaultMode: 0440}}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: tls, secret: {secretName: plait-tls, defaultMode: 0440}}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: peer-tls, secret: {secretName: plait-peer-tls, defaultMode: 0440}}
