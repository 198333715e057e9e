image: examples
greeting: Hello
password: change-me
replicas: 2
nodePort: 30080
domain: ""  # with one, the chart also has an Ingress
