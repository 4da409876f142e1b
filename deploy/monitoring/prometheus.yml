# Scrapes a three-node cluster and loads the alert rules. List the HTTP address of every node.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: plait # one job per cluster, with a name that starts with "plait"
    static_configs:
      - targets: ["node1:4152", "node2:4152", "node3:4152"]
