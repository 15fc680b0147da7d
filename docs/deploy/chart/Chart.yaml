apiVersion: v2
name: jraft
description: Runs jraft-kv, or any other program built on jraft-cluster
version: 0.1.0
