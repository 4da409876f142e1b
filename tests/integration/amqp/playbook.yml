- hosts: localhost
  connection: local
  gather_facts: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    vhost: shop.eu
  module_defaults:
    community.rabbitmq.rabbitmq_vhost: &login
      login_host: 127.0.0.1
      login_port: "{{ api_port }}"
      login_user: "{{ api_user }}"
      login_password: "{{ api_password }}"
    community.rabbitmq.rabbitmq_user: *login
    community.rabbitmq.rabbitmq_policy: *login
    community.rabbitmq.rabbitmq_exchange: *login
    community.rabbitmq.rabbitmq_queue: *login
    community.rabbitmq.rabbitmq_binding: *login
  tasks:
    - community.rabbitmq.rabbitmq_vhost: {name: "{{ vhost }}"}
    - community.rabbitmq.rabbitmq_user:
        user: app
        password: app-password
        tags: policymaker,management
        permissions:
          - {vhost: "{{ vhost }}", configure_priv: '^$', write_priv: '.*', read_priv: '^(orders|amq\.gen.*)$'}
    - community.rabbitmq.rabbitmq_policy:
        name: cap
        vhost: "{{ vhost }}"
        pattern: '^(?!amq\.).*'
        apply_to: queues
        priority: 2
        tags: {max-length: 1000, overflow: reject-publish}
    - community.rabbitmq.rabbitmq_exchange: {name: events, vhost: "{{ vhost }}", type: topic}
    - community.rabbitmq.rabbitmq_queue:
        name: orders
        vhost: "{{ vhost }}"
        message_ttl: 600000
        max_priority: 10
        dead_letter_exchange: events
        arguments: {x-queue-mode: lazy}
    - community.rabbitmq.rabbitmq_binding:
        name: events
        vhost: "{{ vhost }}"
        destination: orders
        destination_type: queue
        routing_key: 'order.#'
