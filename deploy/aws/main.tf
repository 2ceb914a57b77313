# Troop on ECS Fargate, behind a network load balancer. See README.md.

terraform {
  required_version = ">= 1.5"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 6.0"
    }
  }
}

data "aws_region" "current" {}

data "aws_vpc" "this" {
  id = var.vpc_id
}

# ----- Nodes -----

resource "aws_ecs_cluster" "this" {
  name = var.name
}

resource "aws_ecs_task_definition" "node" {
  family                   = var.name
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = var.cpu
  memory                   = var.memory
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.node.arn

  container_definitions = jsonencode([{
    name      = "troop"
    image     = var.image
    essential = true
    # Gives each node its own directory on the shared file system, and creates the secret that nodes share.
    command = ["sh", "-c", file("${path.module}/../compose/start.sh")]
    environment = [for name, value in merge({
      TROOP_CLUSTER        = "on"
      TROOP_CLUSTER_SEEDS  = "nodes.${var.name}.internal:8005"
      TROOP_ADMIN_LISTEN   = length(var.admin_cidr_blocks) > 0 ? "0.0.0.0:8001" : "127.0.0.1:8001"
      TROOP_PROXY_LISTEN   = "0.0.0.0:8000 proxy_protocol, 0.0.0.0:8443 ssl http2 proxy_protocol"
      TROOP_REAL_IP_HEADER = "proxy_protocol"
      TROOP_TRUSTED_IPS    = data.aws_vpc.this.cidr_block
      TROOP_PORT_MAPS      = "80:8000, 443:8443"
    }, var.settings) : { name = name, value = value }]
    secrets      = [for secret in compact([var.admin_token_secret]) : { name = "TROOP_PASSWORD", valueFrom = secret }]
    portMappings = [for port in [8000, 8443, 8001, 8005, 8100] : { containerPort = port }]
    mountPoints  = [{ sourceVolume = "data", containerPath = "/var/lib/troop" }]
    # Requests in progress have 30 seconds to finish.
    stopTimeout = 45
    logConfiguration = {
      logDriver = "awslogs"
      options = {
        awslogs-group         = aws_cloudwatch_log_group.this.name
        awslogs-region        = data.aws_region.current.region
        awslogs-stream-prefix = "node"
      }
    }
  }])

  volume {
    name = "data"
    efs_volume_configuration {
      file_system_id     = aws_efs_file_system.data.id
      transit_encryption = "ENABLED"
      authorization_config {
        access_point_id = aws_efs_access_point.data.id
      }
    }
  }

  lifecycle {
    precondition {
      condition     = length(var.admin_cidr_blocks) == 0 || var.admin_token_secret != null
      error_message = "admin_cidr_blocks requires admin_token_secret: without a token, everyone there could change the gateway."
    }
  }
}

resource "aws_ecs_service" "this" {
  name                              = var.name
  cluster                           = aws_ecs_cluster.this.id
  task_definition                   = aws_ecs_task_definition.node.arn
  launch_type                       = "FARGATE"
  desired_count                     = var.nodes
  health_check_grace_period_seconds = 60
  enable_execute_command            = true

  network_configuration {
    subnets         = var.subnet_ids
    security_groups = [aws_security_group.nodes.id]
  }

  dynamic "load_balancer" {
    for_each = aws_lb_target_group.proxy
    content {
      target_group_arn = load_balancer.value.arn
      container_name   = "troop"
      container_port   = load_balancer.value.port
    }
  }

  service_registries {
    registry_arn = aws_service_discovery_service.nodes.arn
  }

  lifecycle {
    # The autoscaler changes it.
    ignore_changes = [desired_count]
  }

  depends_on = [aws_lb_listener.proxy, aws_efs_mount_target.data]
}

resource "aws_appautoscaling_target" "nodes" {
  service_namespace  = "ecs"
  resource_id        = "service/${aws_ecs_cluster.this.name}/${aws_ecs_service.this.name}"
  scalable_dimension = "ecs:service:DesiredCount"
  min_capacity       = var.nodes
  max_capacity       = max(var.nodes, var.max_nodes)
}

resource "aws_appautoscaling_policy" "cpu" {
  name               = "${var.name}-cpu"
  policy_type        = "TargetTrackingScaling"
  service_namespace  = aws_appautoscaling_target.nodes.service_namespace
  resource_id        = aws_appautoscaling_target.nodes.resource_id
  scalable_dimension = aws_appautoscaling_target.nodes.scalable_dimension

  target_tracking_scaling_policy_configuration {
    target_value = 70
    predefined_metric_specification {
      predefined_metric_type = "ECSServiceAverageCPUUtilization"
    }
  }
}

resource "aws_cloudwatch_log_group" "this" {
  name              = "/troop/${var.name}"
  retention_in_days = 30
}

# ----- The configuration, on a file system -----

resource "aws_efs_file_system" "data" {
  creation_token = var.name
  encrypted      = true
  tags           = { Name = var.name }
}

resource "aws_efs_mount_target" "data" {
  for_each        = toset(var.subnet_ids)
  file_system_id  = aws_efs_file_system.data.id
  subnet_id       = each.value
  security_groups = [aws_security_group.data.id]
}

resource "aws_efs_access_point" "data" {
  file_system_id = aws_efs_file_system.data.id

  # The user of the image.
  posix_user {
    uid = 10001
    gid = 10001
  }

  root_directory {
    path = "/troop"
    creation_info {
      owner_uid   = 10001
      owner_gid   = 10001
      permissions = "700"
    }
  }
}
