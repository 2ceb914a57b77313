# Troop in an EC2 autoscaling group, behind a network load balancer. See README.md.

terraform {
  required_version = ">= 1.5"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.0"
    }
    random = {
      source  = "hashicorp/random"
      version = "~> 3.0"
    }
  }
}

data "aws_region" "current" {}

data "aws_ami" "debian" {
  owners      = ["136693071363"]
  most_recent = true

  filter {
    name   = "name"
    values = ["debian-12-${endswith(var.package, "_arm64.deb") ? "arm64" : "amd64"}-*"]
  }
}

# ----- The package -----

resource "aws_s3_bucket" "packages" {
  bucket_prefix = "${var.name}-packages-"
}

resource "aws_s3_object" "package" {
  bucket = aws_s3_bucket.packages.id
  key    = "${filesha256(var.package)}.deb"
  source = var.package
}

# ----- Where the configuration is -----

# Remembers the first value of `database`. Another one deletes the database or the backups, and the new nodes would start empty.
resource "terraform_data" "storage" {
  input = var.database

  lifecycle {
    ignore_changes = [input]

    postcondition {
      condition     = self.input == var.database
      error_message = "Changing `database` loses the configuration. Export it, apply with -replace=module.NAME.terraform_data.storage, and import it."
    }
  }
}

# ----- Backups of a cluster's configuration -----

resource "aws_s3_bucket" "backups" {
  count         = var.database ? 0 : 1
  bucket_prefix = "${var.name}-backups-"
  force_destroy = true
}

# A running node keeps replacing its file, so only those of former instances expire.
resource "aws_s3_bucket_lifecycle_configuration" "backups" {
  count  = var.database ? 0 : 1
  bucket = aws_s3_bucket.backups[0].id

  rule {
    id     = "former-instances"
    status = "Enabled"
    filter {}
    expiration {
      days = 30
    }
  }
}

# ----- The settings, in one secret -----

# The cluster's secret, or the password of the database.
resource "random_password" "nodes" {
  length  = 48
  special = false
}

resource "random_password" "admin_token" {
  length  = 48
  special = false
}

locals {
  # Followers have these too.
  proxy_settings = {
    TROOP_PROXY_LISTEN  = "0.0.0.0:8000 reuseport, 0.0.0.0:8443 ssl http2 reuseport"
    TROOP_PORT_MAPS     = "80:8000, 443:8443"
    TROOP_STATUS_LISTEN = "0.0.0.0:8100"
  }

  settings = merge(
    local.proxy_settings,
    local.follower_credential,
    {
      TROOP_ADMIN_LISTEN = "0.0.0.0:8444 ssl"
      TROOP_PASSWORD     = random_password.admin_token.result
    },
    var.database ? {
      TROOP_DATABASE                    = "postgres"
      TROOP_PG_HOST                     = aws_db_instance.this[0].address
      TROOP_PG_PASSWORD                 = random_password.nodes.result
      TROOP_PG_SSL                      = "on"
      TROOP_PG_SSL_VERIFY               = "on"
      TROOP_LUA_SSL_TRUSTED_CERTIFICATE = "system, /etc/kong/rds.pem"
      } : {
      TROOP_CLUSTER           = "on"
      TROOP_CLUSTER_NAME      = "${data.aws_region.current.region}/${var.name}"
      TROOP_CLUSTER_SECRET    = random_password.nodes.result
      TROOP_CLUSTER_EPHEMERAL = "on"
    },
    var.settings,
  )

  # Environment files of systemd.
  environment_files = {
    for kind, settings in { nodes = local.settings, followers = local.follower_settings } :
    kind => join("\n", [for name, value in settings : "${name}=\"${replace(value, "/[\\\\\"]/", "\\$0")}\""])
  }
}

resource "aws_secretsmanager_secret" "settings" {
  name_prefix = "${var.name}-settings-"
}

resource "aws_secretsmanager_secret_version" "settings" {
  secret_id     = aws_secretsmanager_secret.settings.id
  secret_string = local.environment_files.nodes
}

# ----- Nodes -----

resource "aws_launch_template" "node" {
  name                   = var.name
  image_id               = data.aws_ami.debian.id
  instance_type          = var.instance_type
  key_name               = var.ssh_key_name
  vpc_security_group_ids = [aws_security_group.nodes.id]

  # The version of the settings is here so that nodes are replaced when it changes.
  user_data = base64encode(<<-END
    #!/bin/bash
    # Settings: ${aws_secretsmanager_secret_version.settings.version_id}
    region=${data.aws_region.current.region}
    group=${var.name}
    package=s3://${aws_s3_object.package.bucket}/${aws_s3_object.package.key}
    secret=${aws_secretsmanager_secret.settings.arn}
    source=${var.database ? "database" : "cluster"}
    backups=${join("", aws_s3_bucket.backups[*].bucket)}
    ${file("${path.module}/backups.sh")}
    ${file("${path.module}/node.sh")}
  END
  )

  iam_instance_profile {
    arn = aws_iam_instance_profile.node.arn
  }

  # Without a token, a route to the metadata service would reveal the node's credentials.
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

resource "aws_autoscaling_group" "this" {
  name                    = var.name
  min_size                = var.nodes
  max_size                = max(var.nodes, var.max_nodes)
  vpc_zone_identifier     = var.subnet_ids
  target_group_arns       = [for group in aws_lb_target_group.this : group.arn]
  default_instance_warmup = 60
  # Without a database, the nodes have the only copies of the configuration. A mistake that makes all of them unready must not
  # delete it.
  health_check_type = var.database ? "ELB" : "EC2"

  launch_template {
    id      = aws_launch_template.node.id
    version = aws_launch_template.node.latest_version
  }

  # A node only counts once it has the configuration: node.sh reports that.
  initial_lifecycle_hook {
    name                 = "ready"
    lifecycle_transition = "autoscaling:EC2_INSTANCE_LAUNCHING"
    default_result       = "ABANDON"
    heartbeat_timeout    = 600
  }

  # An old node only stops after a new one is ready.
  instance_maintenance_policy {
    min_healthy_percentage = 100
    max_healthy_percentage = 110
  }

  instance_refresh {
    strategy = "Rolling"
    preferences {
      min_healthy_percentage = 100
      max_healthy_percentage = 110
    }
  }

  tag {
    key                 = "Name"
    value               = var.name
    propagate_at_launch = true
  }

  depends_on = [
    aws_iam_role_policy.node,
    aws_lb_listener.this,
    aws_vpc_security_group_egress_rule.nodes,
    aws_vpc_security_group_ingress_rule.store,
  ]
}

resource "aws_autoscaling_policy" "cpu" {
  name                   = "${var.name}-cpu"
  autoscaling_group_name = aws_autoscaling_group.this.name
  policy_type            = "TargetTrackingScaling"

  target_tracking_configuration {
    target_value = 70
    predefined_metric_specification {
      predefined_metric_type = "ASGAverageCPUUtilization"
    }
  }
}

# ----- What nodes may do -----

resource "aws_iam_role" "node" {
  name = "${var.name}-node"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_instance_profile" "node" {
  name = "${var.name}-node"
  role = aws_iam_role.node.name
}

resource "aws_iam_role_policy" "node" {
  name = "start"
  role = aws_iam_role.node.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat([for action, resource in {
      "s3:GetObject"                        = "${aws_s3_bucket.packages.arn}/*"
      "secretsmanager:GetSecretValue"       = aws_secretsmanager_secret.settings.arn
      "ec2:DescribeInstances"               = "*"
      "autoscaling:CompleteLifecycleAction" = "arn:aws:autoscaling:*:*:autoScalingGroup:*:autoScalingGroupName/${var.name}"
      } : { Effect = "Allow", Action = [action], Resource = [resource] }
      ], [for bucket in aws_s3_bucket.backups : {
        Effect   = "Allow"
        Action   = ["s3:PutObject", "s3:GetObject", "s3:ListBucket"]
        Resource = [bucket.arn, "${bucket.arn}/*"]
    }])
  })
}
