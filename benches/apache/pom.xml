<?xml version="1.0" encoding="UTF-8"?>
<!-- The Apache Kafka that Rivven is measured beside. -->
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
  </dependencies>
</project>
