<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>dev.sidelock</groupId>
    <artifactId>sidelock-parent</artifactId>
    <version>${revision}</version>
  </parent>
  <artifactId>sidelock-spring</artifactId>
  <description>An annotation that runs the methods of Spring beans under Sidelock locks</description>
  <properties>
    <module.name>dev.sidelock.spring.annotation</module.name>
    <spring.version>6.2.19</spring.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>dev.sidelock</groupId>
      <artifactId>sidelock-client</artifactId>
      <version>${revision}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework</groupId>
      <artifactId>spring-context</artifactId>
      <version>${spring.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework</groupId>
      <artifactId>spring-tx</artifactId>
      <version>${spring.version}</version>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>
</project>
