services:
  rivven:
    image: rivven:0.11.0
    environment: {RIVVEN_DEV_HOST: rivven}
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9094:9094"]
    volumes: ["data:/var/lib/rivven", "clients:/clients"]
volumes: {data: {}, clients: {}}
