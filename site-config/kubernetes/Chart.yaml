apiVersion: v2
name: forebay
description: Volumes in a Forebay filesystem
type: application
version: 0.5.0
appVersion: 0.5.0
