<?xml version="1.0" encoding="UTF-8"?>
<!-- A SOFAJRaft node with the command line and the output of `jraft-bench`.
     Built by tests/interop/run.sh and tests/bench/peers.sh; or manually: mvn -f tests/interop/java package -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>jraft</groupId>
  <artifactId>sofa-jraft-bench</artifactId>
  <version>1</version>
  <properties>
    <jraft.version>1.4.1</jraft.version>
    <!-- Keeps build output out of the source tree. -->
    <out>${project.basedir}/../../../target/interop/sofa-jraft-${jraft.version}</out>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>
  <dependencies>
    <dependency>
      <groupId>com.alipay.sofa</groupId>
      <artifactId>jraft-core</artifactId>
      <version>${jraft.version}</version>
    </dependency>
  </dependencies>
  <profiles>
    <profile>
      <!-- With this library on its class path, SOFAJRaft uses gRPC instead of bolt. -->
      <id>grpc</id>
      <dependencies>
        <dependency>
          <groupId>com.alipay.sofa</groupId>
          <artifactId>rpc-grpc-impl</artifactId>
          <version>${jraft.version}</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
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
