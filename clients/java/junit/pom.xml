<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>dev.sidelock</groupId>
    <artifactId>sidelock-parent</artifactId>
    <version>${revision}</version>
  </parent>
  <artifactId>sidelock-junit</artifactId>
  <properties>
    <module.name>dev.sidelock.junit</module.name>
  </properties>
  <dependencies>
    <dependency>
      <groupId>dev.sidelock</groupId>
      <artifactId>sidelock-client</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>provided</scope>
    </dependency>
  </dependencies>
</project>
