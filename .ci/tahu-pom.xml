<!-- The jars for the test against Eclipse Tahu, a Sparkplug edge node. .ci/install-tools copies them into its cache. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>tidegate</groupId>
  <artifactId>tahu-tests</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.eclipse.tahu</groupId>
      <artifactId>tahu-edge</artifactId>
      <version>1.0.19</version>
    </dependency>
  </dependencies>
</project>
