services:
  shop: &application
    image: examples
    command: httpd -f -p 80 -h /www
    init: true
    configs:
      - source: shop
        target: /www/index.html
    x-domains:
      - ${DOMAIN:-shop.localhost},port=80
      - www.${DOMAIN:-shop.localhost},redirect=${DOMAIN:-shop.localhost}

  blog:
    <<: *application
    configs:
      - source: blog
        target: /www/index.html
    x-domains:
      - ${DOMAIN:-shop.localhost}/blog,port=80,strip-path

configs:
  shop:
    content: |
      <h1>The shop</h1>
  blog:
    content: |
      <h1>The blog</h1>
