apiVersion: v2
name: jraft
description: Runs jraft-kv, or any other program built on jraft-common
version: 0.1.0
