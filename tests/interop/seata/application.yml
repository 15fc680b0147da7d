# Configuration of a Seata server. tests/interop/seata.sh sets the placeholders.
server:
  port: ${http.port}
spring:
  application:
    name: seata-server
logging:
  file:
    path: ${data}/logs
console:
  user:
    username: seata
    password: seata
seata:
  config:
    type: file
  registry:
    type: file
  server:
    service-port: ${service.port}
    raft:
      group: default
      server-addr: ${members}
      snapshot-interval: 600
      serialization: jackson
      compressor: none
      sync: true
  store:
    mode: raft
    file:
      dir: ${data}/store
  security:
    secretKey: no-secret-for-no-secret-for-no-secret-for-no-secret-for
    tokenValidityInMilliseconds: 1800000
    ignore:
      urls: /**
