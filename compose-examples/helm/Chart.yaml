apiVersion: v2
name: visits
description: A web application that counts its visits in PostgreSQL
version: 1.0.0
