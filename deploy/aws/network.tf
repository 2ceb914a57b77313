# Load balancers and firewall rules.

data "aws_vpc" "this" {
  id = var.vpc_id
}

locals {
  admin_networks = coalescelist(var.admin_cidr_blocks, [data.aws_vpc.this.cidr_block])
  load_balancers = {
    proxy = { internal = var.internal, subnets = var.load_balancer_subnet_ids }
    admin = { internal = true, subnets = var.subnet_ids }
  }
  listeners = merge(
    {
      http  = { load_balancer = "proxy", port = 80, node_port = 8000 }
      https = { load_balancer = "proxy", port = 443, node_port = 8443 }
      api   = { load_balancer = "admin", port = 8444, node_port = 8444 }
    },
    # Followers connect to the other nodes through this listener.
    local.has_followers ? { link = { load_balancer = "admin", port = 8005, node_port = 8005 } } : {},
  )
}

# ----- Load balancers -----

resource "aws_lb" "this" {
  for_each                         = local.load_balancers
  name                             = "${var.name}-${each.key}"
  load_balancer_type               = "network"
  internal                         = each.value.internal
  subnets                          = each.value.subnets
  security_groups                  = [aws_security_group.load_balancer[each.key].id]
  enable_cross_zone_load_balancing = true
}

# Nodes see the addresses of clients.
resource "aws_lb_target_group" "this" {
  for_each             = local.listeners
  name                 = "${var.name}-${each.key}"
  vpc_id               = var.vpc_id
  protocol             = "TCP"
  port                 = each.value.node_port
  deregistration_delay = 30

  health_check {
    protocol            = "HTTP"
    port                = 8100
    path                = "/status/ready"
    interval            = 5
    timeout             = 3
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_listener" "this" {
  for_each          = local.listeners
  load_balancer_arn = aws_lb.this[each.value.load_balancer].arn
  protocol          = "TCP"
  port              = each.value.port

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.this[each.key].arn
  }
}

resource "aws_security_group" "load_balancer" {
  for_each    = local.load_balancers
  name        = "${var.name}-${each.key}"
  description = "Load balancer of Troop"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each          = toset(["http", "https"])
  security_group_id = aws_security_group.load_balancer["proxy"].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = local.listeners[each.key].port
  to_port           = local.listeners[each.key].port
}

resource "aws_vpc_security_group_ingress_rule" "admins" {
  count             = max(1, length(var.admin_cidr_blocks))
  security_group_id = aws_security_group.load_balancer["admin"].id
  cidr_ipv4         = local.admin_networks[count.index]
  ip_protocol       = "tcp"
  from_port         = local.listeners.api.port
  to_port           = local.listeners.api.port
}

resource "aws_vpc_security_group_egress_rule" "load_balancer" {
  for_each                     = local.load_balancers
  security_group_id            = aws_security_group.load_balancer[each.key].id
  referenced_security_group_id = aws_security_group.nodes.id
  ip_protocol                  = "-1"
}

# ----- Nodes -----

resource "aws_security_group" "nodes" {
  name        = "${var.name}-nodes"
  description = "Troop nodes"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "load_balancer" {
  for_each                     = local.listeners
  security_group_id            = aws_security_group.nodes.id
  description                  = "Load balancer"
  referenced_security_group_id = aws_security_group.load_balancer[each.value.load_balancer].id
  ip_protocol                  = "tcp"
  from_port                    = each.value.node_port
  to_port                      = each.value.node_port
}

resource "aws_vpc_security_group_ingress_rule" "status" {
  security_group_id = aws_security_group.nodes.id
  description       = "Health checks of the load balancers, and metrics"
  cidr_ipv4         = data.aws_vpc.this.cidr_block
  ip_protocol       = "tcp"
  from_port         = 8100
  to_port           = 8100
}

resource "aws_vpc_security_group_ingress_rule" "ssh" {
  count             = var.ssh_key_name == null ? 0 : max(1, length(var.admin_cidr_blocks))
  security_group_id = aws_security_group.nodes.id
  description       = "SSH"
  cidr_ipv4         = local.admin_networks[count.index]
  ip_protocol       = "tcp"
  from_port         = 22
  to_port           = 22
}

# Nodes connect to the database, or else to each other.
resource "aws_vpc_security_group_ingress_rule" "store" {
  security_group_id            = var.database ? aws_security_group.database[0].id : aws_security_group.nodes.id
  description                  = "Nodes"
  referenced_security_group_id = aws_security_group.nodes.id
  ip_protocol                  = "tcp"
  from_port                    = var.database ? 5432 : 8005
  to_port                      = var.database ? 5432 : 8005
}

resource "aws_vpc_security_group_egress_rule" "nodes" {
  security_group_id = aws_security_group.nodes.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}
