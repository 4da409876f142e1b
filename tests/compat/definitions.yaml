# The releases have applied this file to their saved data. Put additions in another file.
users:
  carol: {tags: [management], namespace: declared}
issuers:
  partner:
    url: https://partner.example
    audience: plait
    user_claim: azp
    close_on_expiry: false
    users: [[billing-service, carol]]
    keys:
      - kty: EC
        crv: P-256
        kid: partner-1
        x: QPt1lKAP5ckmai4yrFlwnnUvp56pzvpzcGW83J3KHoM
        "y": D4IHxmc9yBc5Bl9dRqophmROHIO4ebwh5E-P6WYdAgo
namespaces:
  declared:
    description: From a file
    tags: [second, first]
    default_queue_type: quorum
    queues:
      failed:
      jobs: {max_deliveries: 5, dead_letter: failed}
      orders:
        amqp: {x-queue-type: quorum, x-max-length: 100000}
      mail:
        sqs: {VisibilityTimeout: 60, tags: {team: growth}}
    topics:
      events:
        partitions: 2
        retention_ms: 30d
        subscriptions:
          audit: {max_deliveries: 10}
      prices:
        kafka: {cleanup.policy: compact}
      history:
        amqp: {x-max-age: 7D}
      clicks:
        redis: true
    exchanges:
      work:
        type: topic
        bindings:
          - {queue: jobs, routing_key: "jobs.#"}
      news:
        sns: {DisplayName: News}
        bindings:
          - {queue: mail, sns: {RawMessageDelivery: true, FilterPolicy: {kind: [signup]}}}
    policies:
      patient: {pattern: "^jobs(?!-fast)", apply_to: queues, definition: {lease_ms: 90000}}
    permissions:
      carol: {read: "*", write: [jobs], acls: [deny topic read prices]}
    groups:
      workers: {share.auto.offset.reset: earliest}
