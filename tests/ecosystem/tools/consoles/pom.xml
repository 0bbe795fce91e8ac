<?xml version="1.0" encoding="UTF-8"?>
<!-- The last Java client with the AlterConfigs call, which both consoles use. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>rivven.ecosystem</groupId>
  <artifactId>consoles</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>3.9.1</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>1.7.36</version>
    </dependency>
  </dependencies>
</project>
