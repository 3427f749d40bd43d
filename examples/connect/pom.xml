<?xml version="1.0" encoding="UTF-8"?>
<!-- `mvn package` downloads a Kafka Connect worker to target/worker, and two plugins to target/plugins. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>milena.example</groupId>
  <artifactId>connect</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <modules>
    <module>worker</module>
    <module>debezium</module>
    <module>iceberg</module>
  </modules>
  <properties>
    <!-- Iceberg's sink 1.12.0 does not start on Connect 4.4.0. -->
    <connect.version>4.3.0</connect.version>
    <debezium.version>3.7.1.Final</debezium.version>
    <iceberg.version>1.12.0</iceberg.version>
    <hadoop.version>3.4.3</hadoop.version>
    <jars>plugins/${project.artifactId}</jars>
  </properties>
  <build>
    <pluginManagement>
      <plugins>
        <plugin>
          <artifactId>maven-dependency-plugin</artifactId>
          <version>3.8.1</version>
          <executions>
            <execution>
              <phase>package</phase>
              <goals>
                <goal>copy-dependencies</goal>
              </goals>
              <configuration>
                <includeScope>runtime</includeScope>
                <outputDirectory>${project.parent.basedir}/target/${jars}</outputDirectory>
              </configuration>
            </execution>
          </executions>
        </plugin>
      </plugins>
    </pluginManagement>
  </build>
</project>
