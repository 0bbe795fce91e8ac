<?xml version="1.0" encoding="UTF-8"?>
<!-- What InteropClient.java is compiled with: the newest Java client. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>rivven.interop</groupId>
  <artifactId>client</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>4.4.0</version>
    </dependency>
    <dependency>
      <groupId>com.fasterxml.jackson.core</groupId>
      <artifactId>jackson-databind</artifactId>
      <version>2.23.1</version>
    </dependency>
    <!-- The client's own OAUTHBEARER login handlers need it. -->
    <dependency>
      <groupId>org.bitbucket.b_c</groupId>
      <artifactId>jose4j</artifactId>
      <version>0.9.7</version>
    </dependency>
  </dependencies>
</project>
