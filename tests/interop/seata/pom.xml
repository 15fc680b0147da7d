<?xml version="1.0" encoding="UTF-8"?>
<!-- The unmodified Apache Seata server, and a test client. Built by tests/interop/seata.sh. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>jraft</groupId>
  <artifactId>seata-cluster</artifactId>
  <version>1</version>
  <properties>
    <seata.version>2.0.0</seata.version>
    <!-- Keeps build output out of the source tree. -->
    <out>${project.basedir}/../../../target/interop/seata</out>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>
  <dependencies>
    <dependency>
      <groupId>io.seata</groupId>
      <artifactId>seata-server</artifactId>
      <version>${seata.version}</version>
      <exclusions>
        <!-- The server uses logback, and fails to start if a second logging backend is present. -->
        <exclusion><groupId>org.slf4j</groupId><artifactId>slf4j-log4j12</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>io.seata</groupId>
      <artifactId>seata-tm</artifactId>
      <version>${seata.version}</version>
    </dependency>
    <dependency>
      <!-- The version that the server's logback requires. Maven would select 2.0. -->
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-api</artifactId>
      <version>1.7.36</version>
    </dependency>
  </dependencies>
  <build>
    <directory>${out}</directory>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.6.1</version>
        <executions>
          <execution>
            <phase>package</phase>
            <goals><goal>copy-dependencies</goal></goals>
            <configuration><outputDirectory>${project.build.directory}/lib</outputDirectory></configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
