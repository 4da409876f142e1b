"""The programs that the Helm chart in deploy/helm/plait runs in its pods. They are not a public interface.

Their module names must not change, because users upgrade the image under the manifests of the last release.

`prepare` is the init container of each broker pod. `hooks` has the steps before an upgrade and before a pod stops,
which keep every partition's majority, and the jobs that apply definitions and test the release.
"""
