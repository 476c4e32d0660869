spring:
  datasource:
    url: ${JDBC_DATABASE_URL}
    # Lets the server end a transaction that this consumer has abandoned, whose locks would block
    # the retry. Behind a pooler in transaction mode, set this limit with `alter role` instead.
    hikari.connection-init-sql: set idle_in_transaction_session_timeout = '15s'
  jackson:
    # Otherwise an order of 9.99 cents would be billed as 9.
    deserialization.accept-float-as-int: false
  jpa:
    # With create or create-drop, Hibernate would replace the inbox with an ordinary table.
    hibernate.ddl-auto: validate
  kafka:
    bootstrap-servers: ${KAFKA_BROKERS}
    consumer:
      group-id: billing
      auto-offset-reset: earliest
      isolation-level: read_committed
      # Bytes reach the dead-letter topic unchanged.
      key-deserializer: org.apache.kafka.common.serialization.ByteArrayDeserializer
      value-deserializer: org.apache.kafka.common.serialization.ByteArrayDeserializer
      properties:
        # After a crash, another member takes over sooner than with the default.
        session.timeout.ms: 10000
    producer:
      key-serializer: org.apache.kafka.common.serialization.ByteArraySerializer
      value-serializer: org.apache.kafka.common.serialization.ByteArraySerializer
