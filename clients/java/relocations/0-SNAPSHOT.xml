<?xml version="1.0" encoding="UTF-8"?>
<!-- The POM of the deprecated version 0-SNAPSHOT, which leads to the present version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.sidelock</groupId>
  <artifactId>${project.artifactId}</artifactId>
  <version>0-SNAPSHOT</version>
  <distributionManagement>
    <relocation>
      <version>${project.version}</version>
    </relocation>
  </distributionManagement>
</project>
