<?xml version="1.0" encoding="UTF-8"?>
<!-- A plugin for the worker in ../connect. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>rivven.ecosystem</groupId>
  <artifactId>debezium</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.debezium</groupId>
      <artifactId>debezium-connector-postgres</artifactId>
      <version>3.8.0.Final</version>
    </dependency>
  </dependencies>
</project>
