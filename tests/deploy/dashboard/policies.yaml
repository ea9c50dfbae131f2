policies:
  - prefix: shop/orders/
    owner: the test of the dashboard
    wait_budget_ms: 1
