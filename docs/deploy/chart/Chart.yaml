apiVersion: v2
name: jraft
description: Runs jraft-kv, or any other cluster or group that is built on jraft
version: 0.2.0
