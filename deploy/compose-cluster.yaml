services:
  rivven-1:
    image: rivven:0.11.0
    environment:
      RIVVEN_DEV_HOST: rivven-1
      RIVVEN_DEV_NODES: rivven-1,rivven-2,rivven-3
      RIVVEN_DEV_ADMIN_PORTS: "9094,9104,9114"
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9094:9094"]
    volumes: ["cluster:/var/lib/rivven", "clients:/clients"]
  rivven-2:
    image: rivven:0.11.0
    environment:
      RIVVEN_DEV_HOST: rivven-2
      RIVVEN_DEV_NODES: rivven-1,rivven-2,rivven-3
      RIVVEN_DEV_ADMIN_PORTS: "9094,9104,9114"
      RIVVEN_LISTENERS__0__ADVERTISED: 127.0.0.1:9102
    ports: ["127.0.0.1:9102:9092", "127.0.0.1:9104:9104"]
    volumes: ["cluster:/var/lib/rivven"]
  rivven-3:
    image: rivven:0.11.0
    environment:
      RIVVEN_DEV_HOST: rivven-3
      RIVVEN_DEV_NODES: rivven-1,rivven-2,rivven-3
      RIVVEN_DEV_ADMIN_PORTS: "9094,9104,9114"
      RIVVEN_LISTENERS__0__ADVERTISED: 127.0.0.1:9112
    ports: ["127.0.0.1:9112:9092", "127.0.0.1:9114:9114"]
    volumes: ["cluster:/var/lib/rivven"]
volumes: {cluster: {}, clients: {}}
