# A second autoscaling group, if `followers` is set. Its instances serve clients through the same load balancer. They have a role, a
# secret and a security group of their own, so that they can't get the credentials of the cluster, the database or the Admin API.

locals {
  has_followers  = var.followers > 0
  follower_count = local.has_followers ? 1 : 0
  follower_group = "${var.name}-followers"

  follower_credential = {
    for password in random_password.followers :
    (var.read_only_followers ? "TROOP_CLUSTER_READ_ONLY_SECRET" : "TROOP_CLUSTER_FOLLOWER_SECRET") => password.result
  }

  member_settings = "^(TROOP|KONG)_(DATABASE|ROLE|PASSWORD|CLUSTER|AUDIT_LOG|(CLUSTER|PG|ADMIN|NGINX_ADMIN|AUDIT_LOG|CHANGE_HISTORY)_.*)$"
  follower_settings = merge(
    local.proxy_settings,
    local.follower_credential,
    {
      TROOP_ADMIN_LISTEN   = "off"
      TROOP_CLUSTER_FOLLOW = "${aws_lb.this["admin"].dns_name}:8005"
    },
    {
      for name, value in var.settings : name => value
      if !can(regex(local.member_settings, name)) || endswith(name, "_CLUSTER_MAX_ISOLATION")
    },
    var.follower_settings,
  )
}

# ----- The settings -----

resource "random_password" "followers" {
  count   = local.follower_count
  length  = 48
  special = false
  # The secret of read-only followers must not gain rights later.
  keepers = { read_only = var.read_only_followers }
}

resource "aws_secretsmanager_secret" "follower_settings" {
  count       = local.follower_count
  name_prefix = "${var.name}-follower-settings-"
}

resource "aws_secretsmanager_secret_version" "follower_settings" {
  count         = local.follower_count
  secret_id     = aws_secretsmanager_secret.follower_settings[0].id
  secret_string = local.environment_files.followers
}

# ----- Instances -----

resource "aws_launch_template" "follower" {
  count                  = local.follower_count
  name                   = local.follower_group
  image_id               = data.aws_ami.debian.id
  instance_type          = var.instance_type
  key_name               = var.ssh_key_name
  vpc_security_group_ids = [aws_security_group.followers[0].id]

  # The version of the settings is here so that followers are replaced when it changes.
  user_data = base64encode(<<-END
    #!/bin/bash
    # Settings: ${aws_secretsmanager_secret_version.follower_settings[0].version_id}
    region=${data.aws_region.current.region}
    group=${local.follower_group}
    package=s3://${aws_s3_object.package.bucket}/${aws_s3_object.package.key}
    secret=${aws_secretsmanager_secret.follower_settings[0].arn}
    source=members
    ${file("${path.module}/node.sh")}
  END
  )

  iam_instance_profile {
    arn = aws_iam_instance_profile.follower[0].arn
  }

  # Without a token, a route to the metadata service would reveal the follower's credentials.
  metadata_options {
    http_tokens = "required"
  }

  block_device_mappings {
    device_name = data.aws_ami.debian.root_device_name
    ebs {
      volume_type = "gp3"
      volume_size = 20
      encrypted   = true
    }
  }
}

resource "aws_autoscaling_group" "followers" {
  count                   = local.follower_count
  name                    = local.follower_group
  min_size                = var.followers
  max_size                = max(var.followers, var.max_followers)
  vpc_zone_identifier     = var.subnet_ids
  target_group_arns       = [for name in ["http", "https"] : aws_lb_target_group.this[name].arn]
  default_instance_warmup = 60
  # A follower has no data of its own, so one that isn't ready can be replaced.
  health_check_type = "ELB"
  # The first followers only become ready once a node has been replaced by one that accepts them.
  wait_for_capacity_timeout = "30m"

  launch_template {
    id      = aws_launch_template.follower[0].id
    version = aws_launch_template.follower[0].latest_version
  }

  # A follower only counts once it has the configuration: node.sh reports that.
  initial_lifecycle_hook {
    name                 = "ready"
    lifecycle_transition = "autoscaling:EC2_INSTANCE_LAUNCHING"
    default_result       = "ABANDON"
    heartbeat_timeout    = 600
  }

  # An old follower only stops after a new one is ready.
  instance_maintenance_policy {
    min_healthy_percentage = 100
    max_healthy_percentage = 125
  }

  instance_refresh {
    strategy = "Rolling"
    preferences {
      min_healthy_percentage = 100
      max_healthy_percentage = 125
    }
  }

  tag {
    key                 = "Name"
    value               = local.follower_group
    propagate_at_launch = true
  }

  depends_on = [
    aws_autoscaling_group.this,
    aws_iam_role_policy.follower,
    aws_vpc_security_group_egress_rule.followers,
    aws_vpc_security_group_ingress_rule.link,
  ]
}

resource "aws_autoscaling_policy" "follower_cpu" {
  count                  = local.follower_count
  name                   = "${local.follower_group}-cpu"
  autoscaling_group_name = aws_autoscaling_group.followers[0].name
  policy_type            = "TargetTrackingScaling"

  target_tracking_configuration {
    target_value = 70
    predefined_metric_specification {
      predefined_metric_type = "ASGAverageCPUUtilization"
    }
  }
}

# ----- Firewall rules -----

resource "aws_security_group" "followers" {
  count       = local.follower_count
  name        = local.follower_group
  description = "Troop followers"
  vpc_id      = var.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "link" {
  count                        = local.follower_count
  security_group_id            = aws_security_group.load_balancer["admin"].id
  description                  = "Followers"
  referenced_security_group_id = aws_security_group.followers[0].id
  ip_protocol                  = "tcp"
  from_port                    = 8005
  to_port                      = 8005
}

resource "aws_vpc_security_group_egress_rule" "load_balancer_to_followers" {
  count                        = local.follower_count
  security_group_id            = aws_security_group.load_balancer["proxy"].id
  referenced_security_group_id = aws_security_group.followers[0].id
  ip_protocol                  = "-1"
}

resource "aws_vpc_security_group_ingress_rule" "follower_clients" {
  for_each                     = toset(local.has_followers ? ["http", "https"] : [])
  security_group_id            = aws_security_group.followers[0].id
  description                  = "Load balancer"
  referenced_security_group_id = aws_security_group.load_balancer["proxy"].id
  ip_protocol                  = "tcp"
  from_port                    = local.listeners[each.key].node_port
  to_port                      = local.listeners[each.key].node_port
}

resource "aws_vpc_security_group_ingress_rule" "follower_status" {
  count             = local.follower_count
  security_group_id = aws_security_group.followers[0].id
  description       = "Health checks of the load balancer, and metrics"
  cidr_ipv4         = data.aws_vpc.this.cidr_block
  ip_protocol       = "tcp"
  from_port         = 8100
  to_port           = 8100
}

resource "aws_vpc_security_group_ingress_rule" "follower_ssh" {
  count             = var.ssh_key_name == null ? 0 : local.follower_count * max(1, length(var.admin_cidr_blocks))
  security_group_id = aws_security_group.followers[0].id
  description       = "SSH"
  cidr_ipv4         = local.admin_networks[count.index]
  ip_protocol       = "tcp"
  from_port         = 22
  to_port           = 22
}

resource "aws_vpc_security_group_egress_rule" "followers" {
  count             = local.follower_count
  security_group_id = aws_security_group.followers[0].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

# ----- What followers may do -----

resource "aws_iam_role" "follower" {
  count              = local.follower_count
  name               = "${var.name}-follower"
  assume_role_policy = aws_iam_role.node.assume_role_policy
}

resource "aws_iam_instance_profile" "follower" {
  count = local.follower_count
  name  = "${var.name}-follower"
  role  = aws_iam_role.follower[0].name
}

resource "aws_iam_role_policy" "follower" {
  count = local.follower_count
  name  = "start"
  role  = aws_iam_role.follower[0].id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [for action, resource in {
      "s3:GetObject"                        = "${aws_s3_bucket.packages.arn}/*"
      "secretsmanager:GetSecretValue"       = aws_secretsmanager_secret.follower_settings[0].arn
      "autoscaling:CompleteLifecycleAction" = "arn:aws:autoscaling:*:*:autoScalingGroup:*:autoScalingGroupName/${local.follower_group}"
    } : { Effect = "Allow", Action = action, Resource = resource }]
  })
}
