<?xml version="1.0" encoding="UTF-8"?>
<!-- The POM of version 0.6.0, which leads to the present version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.sidelock</groupId>
  <artifactId>${project.artifactId}</artifactId>
  <version>0.6.0</version>
  <distributionManagement>
    <relocation>
      <version>${project.version}</version>
    </relocation>
  </distributionManagement>
</project>
