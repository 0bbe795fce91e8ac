apiVersion: v2
name: rivven
description: One Rivven broker, the same as k8s/base
version: 0.1.0
appVersion: 0.1.0
