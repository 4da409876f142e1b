"""The programs that the Helm chart in deploy/helm/plait runs in its pods. They are not a public interface."""
