# PostgreSQL on RDS, if `database` is set.

resource "aws_db_instance" "this" {
  count             = var.database ? 1 : 0
  identifier        = var.name
  engine            = "postgres"
  engine_version    = "15"
  instance_class    = var.database_instance_class
  allocated_storage = 20
  storage_encrypted = true
  db_name           = "kong"
  username          = "kong"
  password          = random_password.nodes.result
  # A synchronous standby, so that a failover loses no change.
  multi_az                  = true
  backup_retention_period   = 7
  final_snapshot_identifier = "${var.name}-final"
  db_subnet_group_name      = aws_db_subnet_group.this[0].name
  vpc_security_group_ids    = [aws_security_group.database[0].id]
}

resource "aws_db_subnet_group" "this" {
  count      = var.database ? 1 : 0
  name       = var.name
  subnet_ids = var.subnet_ids
}

resource "aws_security_group" "database" {
  count       = var.database ? 1 : 0
  name        = "${var.name}-database"
  description = "Database of the Troop nodes"
  vpc_id      = var.vpc_id
}
