<?xml version="1.0" encoding="UTF-8"?>
<!-- The Apache Kafka that Rivven is measured beside, and its performance tools. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>rivven.benches</groupId>
  <artifactId>kafka</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>4.4.0</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-tools</artifactId>
      <version>4.4.0</version>
    </dependency>
  </dependencies>
</project>
